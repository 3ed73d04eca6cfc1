"""Tracks which Redis node serves each key.

The topology is fetched at startup, every `refresh` seconds, after MOVED or a node failure, and repeatedly while a node is unhealthy.
"""

import asyncio
import contextlib
from collections.abc import Callable, Coroutine
from random import Random
from typing import Any, Final

from agent.core.rediscluster.slots import SLOTS, key_slot
from agent.runtime.redis.breaker import CLOSED
from agent.runtime.redis.config import TierConfig
from agent.runtime.redis.connection import Connection
from agent.runtime.redis.interfaces import TierError
from agent.runtime.redis.node import Node
from agent.runtime.redis.topology import Place, Share, ask_cluster, ask_sentinels, places_of
from agent.runtime.redis.tracking import Tracker

REFRESH_S_MIN: Final = 0.05
"""Between two refreshes that hints ask for."""
TROUBLED_REFRESH_S: Final = 0.25
RETIRE_S: Final = 5.0
ASKED_MAX: Final = 3
"""Nodes of a cluster that are asked before the configured ones."""
NODES_MAX: Final = 1000
"""As the Redis Cluster specification advises."""
PROBE_KEYS_MAX: Final = 100_000


class NodePool:
    """Between `start` and `close`, in one loop. probe: the key of a number that probes write."""

    def __init__(self, config: TierConfig, probe: Callable[[int], bytes], random: Random) -> None:
        self.config = config
        self.nodes: dict[Place, Node] = {}
        """Those that there are connections to, or were a moment ago."""
        self.serving: list[Node] = []
        """Of them, the primaries of keys."""
        self.refreshed = 0
        """Topologies taken so far."""
        self.trouble: TierError | None = None
        """Why the topology could not be had when it was last asked for."""
        self.known = asyncio.Event()
        self.tracker: Tracker | None = None
        """Of all nodes; to be set before `start`."""
        self.changed: Callable[[Node], None] = lambda node: None
        """Told of a node that went away, came back, or takes calls again or no more."""
        self.asked: Callable[[TierError | None], None] = lambda trouble: None
        """Told when the topology cannot be had any more, and why; and (None) when it can again."""
        self._probe = probe
        self._random = random
        self._seeds = places_of(config)
        self._cluster = config.mode == "cluster"
        self._slots: list[Node | None] = [None] * SLOTS
        self._one: Node | None = None
        self._hint = asyncio.Event()
        self._latest: Place | None = None
        self._tasks: set[asyncio.Task[None]] = set()

    def start(self) -> None:
        self._loop = asyncio.get_running_loop()
        if self.config.mode == "standalone":
            self._one = self.at(self._seeds[0])
            self.serving = [self._one]
            self.known.set()
        else:
            self._run(self._keep_fresh())

    async def close(self) -> None:
        for task in list(self._tasks):
            task.cancel()
        await asyncio.gather(*self._tasks, *[node.close() for node in self.nodes.values()], return_exceptions=True)

    def of(self, key: bytes) -> Node | None:
        """Who serves the key; None: nobody, or it is not known yet."""
        return self._slots[key_slot(key)] if self._cluster else self._one

    def hint(self) -> None:
        """Roles may have changed."""
        self._hint.set()

    def node_changed(self, node: Node) -> None:
        """Of a node's connections, or of its breakers, one has."""
        self._hint.set()
        self.changed(node)

    def learn(self, slot: int, place: Place) -> Node:
        """A node said that this one serves the slot."""
        node = self.at(place)
        self._slots[slot] = node
        if node not in self.serving:
            self.serving.append(node)
        self._latest = place
        self._hint.set()
        return node

    def at(self, place: Place) -> Node:
        """The node of a place, which a redirection may be the first to name. Raises TierError beyond NODES_MAX."""
        node = self.nodes.get(place)
        if node is None:
            if len(self.nodes) >= NODES_MAX:
                raise TierError("protocol", f"more than {NODES_MAX} nodes")
            made = node = self.nodes[place] = Node(self.config, *place, self._random.random, self.node_changed, self.tracker)
            node.probe_key = lambda: self._probe_key(made)
        node.named_at = self._loop.time()
        return node

    def _probe_key(self, node: Node) -> bytes | None:
        if not self._cluster:
            return self._probe(0)
        if node not in self._slots:
            return None
        keys = map(self._probe, range(PROBE_KEYS_MAX))
        return next((key for key in keys if self._slots[key_slot(key)] is node), None)

    async def _keep_fresh(self) -> None:
        while True:
            self._hint.clear()
            await self._refresh()
            pause_s = TROUBLED_REFRESH_S if self._in_trouble() else self.config.refresh
            await asyncio.sleep(REFRESH_S_MIN)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(pause_s * (0.75 + self._random.random() / 2)):
                    await self._hint.wait()

    def _in_trouble(self) -> bool:
        return self.trouble is not None or any(node.reads.state != CLOSED or node.writes.state != CLOSED for node in self.serving)

    async def _refresh(self) -> None:
        before = self.trouble
        try:
            seeds = self._random.sample(self._seeds, len(self._seeds))
            if self._cluster:
                self._take_cluster(await ask_cluster(self.config, self._connections(), seeds))
            else:
                self._take_primary(await ask_sentinels(self.config, seeds, self._well()))
        except Exception as error:  # also a fault of ours: whoever asks for the topology must not end
            self.trouble = error if isinstance(error, TierError) else TierError("protocol", repr(error))
            if before is None:
                self.asked(self.trouble)
            return
        self.trouble = None
        if before is not None:
            self.asked(None)
        self.refreshed += 1
        self.known.set()

    def _well(self) -> Place | None:
        """The primary that Sentinels named last, where it does what a primary does."""
        one = self._one
        return (one.host, one.port) if one is not None and one.reads.state == one.writes.state == CLOSED and one.connections else None

    def _connections(self) -> list[tuple[Place, Connection]]:
        """Connections over which to ask the cluster: of the node that a redirection named last, then of some others that are well."""
        places = [place for place, node in self.nodes.items() if node.reads.state == CLOSED and node.connections]
        self._random.shuffle(places)
        places.sort(key=lambda place: place != self._latest)
        return [(place, connection) for place in places[:ASKED_MAX] if (connection := self.nodes[place].connection()) is not None]

    def _take_primary(self, place: Place) -> None:
        self._one = self.at(place)
        self._serve([self._one])

    def _take_cluster(self, shares: list[Share]) -> None:
        slots: list[Node | None] = [None] * SLOTS
        for first, last, place in shares:
            slots[first : last + 1] = [self.at(place)] * (last + 1 - first)
        self._slots = slots
        self._serve([self.nodes[place] for place in sorted({place for _, _, place in shares})])

    def _serve(self, nodes: list[Node]) -> None:
        before, self.serving = self.serving, nodes
        for node in before:
            if node not in nodes:
                node.demoted()
        self._retire()

    def _retire(self) -> None:
        """Closes those that nothing has named for a while. One that a slot is moving to serves none yet, but redirections name it."""
        past = self._loop.time() - RETIRE_S
        for place in [place for place, node in self.nodes.items() if node.named_at < past]:
            self._run(self.nodes.pop(place).close())

    def _run(self, work: Coroutine[Any, Any, None]) -> None:
        task = self._loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
