"""Tracks which Redis node serves each key, from the configuration, the Sentinels or the cluster.

The topology is fetched at startup, every `refresh` seconds, after MOVED, a node failure or a Sentinel's announcement, and
repeatedly while a node is unhealthy.
"""

import asyncio
import contextlib
from collections.abc import Callable, Coroutine, Sequence
from itertools import cycle
from random import Random
from typing import Any, Final

from hiredis import ReplyError

from agent.cache.redis.breaker import CLOSED
from agent.cache.redis.cluster.slots import SLOTS, key_slot
from agent.cache.redis.config import TierConfig
from agent.cache.redis.connect import connect
from agent.cache.redis.connection import Argument, Connection, Reply
from agent.cache.redis.interfaces import FAILOVER_WINDOW_S, TierError
from agent.cache.redis.node import Node
from agent.cache.redis.tracking import Tracker
from agent.cache.redis.validate import split_place
from agent.runtime.task_set import TaskSet

REFRESH_S_MIN: Final = 0.05
"""Minimum interval between refreshes triggered by hints."""
DEGRADED_REFRESH_S: Final = 0.25
RETIRE_S: Final = 5.0
QUERIED_NODES_MAX: Final = 3
"""Connected cluster nodes to query before falling back to the configured ones."""
NODES_MAX: Final = 1000
"""As the Redis Cluster specification advises."""
PROBE_KEYS_MAX: Final = 100_000
CHANNEL: Final = b"+switch-master"
PING_S: Final = 2.0
RETRY_S: Final = 1.0
Place = tuple[str, int]
Share = tuple[int, int, Place]
"""First and last slot, and their primary."""


def parse_slots(reply: Reply, asked: Place) -> list[Share]:
    """Parse a CLUSTER SLOTS reply. An empty host means the queried node. Raises TierError if it is malformed."""
    ranges: list[Share] = []
    try:
        for first, last, primary, *_ in reply:
            host = bytes(primary[0] or b"").decode() or asked[0]
            ranges.append((int(first), int(last), (host if host != "?" else asked[0], int(primary[1]) or asked[1])))
    except (TypeError, ValueError, IndexError, UnicodeDecodeError) as error:
        raise TierError("protocol", f"CLUSTER SLOTS: {error}") from None
    if any(not 0 <= first <= last < SLOTS for first, last, _ in ranges):
        raise TierError("protocol", "CLUSTER SLOTS: slots out of range")
    return ranges


async def query_sentinels(config: TierConfig, addresses: Sequence[Place], current: Place | None) -> Place:
    """Return the first primary reported by a Sentinel that confirms its role. The healthy `current` one needs no confirmation.

    Raises the last TierError if all Sentinels fail.
    """
    last_error = TierError("gone", "no Sentinel")
    for host, port in addresses:
        try:
            reply = await _ask(config, (host, port), ("SENTINEL", "GET-MASTER-ADDR-BY-NAME", config.master), sentinel=True)
            if reply is None:
                raise TierError("gone", f"the Sentinel {host}:{port} knows no {config.master!r}")
            address = (bytes(reply[0]).decode(), int(reply[1]))
            if address == current or (await _ask(config, address, ("ROLE",)))[0] == b"master":
                return address
            raise TierError(
                "read_only", f"{address[0]}:{address[1]} is not a primary, although the Sentinel {host}:{port} reports it as one"
            )
        except TierError as error:
            last_error = error
        except (TypeError, ValueError, IndexError, UnicodeDecodeError) as error:
            last_error = TierError("protocol", f"the Sentinel {host}:{port}: {error}")
    raise last_error


async def query_cluster(config: TierConfig, connections: Sequence[tuple[Place, Connection]], seeds: Sequence[Place]) -> list[Share]:
    """Return the slot map from the first node that responds. Raises the last TierError if all fail."""
    last_error = TierError("gone", "no node")
    command: tuple[Argument, ...] = ("CLUSTER", "SLOTS")
    for address, connection in connections:
        try:
            return parse_slots(_checked(await connection.call(*command)), address)
        except TierError as error:
            last_error = error
    for address in seeds:
        try:
            return parse_slots(await _ask(config, address, command), address)
        except TierError as error:
            last_error = error
    raise last_error


async def _ask(config: TierConfig, address: Place, command: tuple[Argument, ...], sentinel: bool = False) -> Reply:
    connection = await connect(config, *address, sentinel=sentinel)
    try:
        return _checked(await connection.call(*command, timeout_s=config.connect_timeout))
    finally:
        connection.close()


def _checked(reply: Reply) -> Reply:
    if isinstance(reply, ReplyError):
        raise TierError("protocol", str(reply))
    return reply


def places_of(config: TierConfig) -> list[Place]:
    """Return the addresses of a validated configuration's nodes."""
    return [address for address in map(split_place, config.nodes) if address is not None]


async def follow_failovers(config: TierConfig, sentinels: Sequence[Place], on_change: Callable[[Place], None]) -> None:
    """Stay subscribed to one Sentinel until cancelled. `on_change` gets its address whenever the primary may have changed.

    After a planned failover, the former primary accepts writes for seconds and gives no sign of it.
    """
    for sentinel in cycle(sentinels):
        with contextlib.suppress(TierError):
            await _follow(config, sentinel, on_change)
        await asyncio.sleep(RETRY_S)


async def _follow(config: TierConfig, sentinel: Place, on_change: Callable[[Place], None]) -> None:
    """Raises TierError when the connection fails, as it does if the Sentinel denies the subscription."""

    def on_push(connection: Connection, message: Reply) -> None:
        is_failover = message[0] == b"message" and message[2].split()[:1] == [config.master.encode()]
        if is_failover or message[0] == b"subscribe":  # one may have happened between two subscriptions
            on_change(sentinel)

    connection = await connect(config, *sentinel, sentinel=True)
    try:
        connection.on_push = on_push
        connection.subscribe(CHANNEL)
        while True:
            await asyncio.sleep(PING_S)
            await connection.call("PING", timeout_s=config.connect_timeout)
    finally:
        connection.close()


class NodePool:
    """The nodes of one tier, usable on one event loop between `start` and `close`. `probe` maps a number to a probe key."""

    def __init__(self, config: TierConfig, probe: Callable[[int], bytes], random: Random) -> None:
        self.config = config
        self.nodes: dict[Place, Node] = {}
        """Nodes with a current or recent connection."""
        self.serving: list[Node] = []
        """The primaries that currently serve keys."""
        self.refreshed = 0
        """Number of successful topology refreshes."""
        self.trouble: TierError | None = None
        """The error of the last topology refresh, if it failed."""
        self.known = asyncio.Event()
        self.tracker: Tracker | None = None
        """Shared by all nodes. Set it before `start`."""
        self.changed: Callable[[Node], None] = lambda node: None
        """Called when a node's connectivity or breaker state changes."""
        self.on_topology_error: Callable[[TierError | None], None] = lambda trouble: None
        """Called with the error when topology refreshes start failing, and with None when they recover."""
        self.failover_callbacks: list[Callable[[], None]] = []
        """Called when a node has stopped being a primary, once commands go to its successor."""
        self._probe = probe
        self._random = random
        self._seeds = places_of(config)
        self._cluster = config.mode == "cluster"
        self._slots: list[Node | None] = [None] * SLOTS
        self._primary: Node | None = None
        self._hint = asyncio.Event()
        self._latest: Place | None = None
        """The cluster node or Sentinel that last reported a change. The others may not know of it yet."""
        self._announced_at = float("-inf")
        self._tasks = TaskSet()

    def start(self) -> None:
        self._loop = asyncio.get_running_loop()
        if self.config.mode == "standalone":
            self._primary = self.at(self._seeds[0])
            self.serving = [self._primary]
            self.known.set()
        else:
            self._run(self._keep_fresh())
        if self.config.mode == "sentinel":
            self._run(follow_failovers(self.config, self._random.sample(self._seeds, len(self._seeds)), self._on_announcement))

    async def close(self) -> None:
        self._tasks.cancel()
        await asyncio.gather(*self._tasks, *[node.close() for node in self.nodes.values()], return_exceptions=True)

    def of(self, key: bytes) -> Node | None:
        """Return the node that serves the key, or None if there is none or it is not known yet."""
        return self._slots[key_slot(key)] if self._cluster else self._primary

    def hint(self) -> None:
        """Request a topology refresh, because roles may have changed."""
        self._hint.set()

    def _on_announcement(self, sentinel: Place) -> None:
        self._latest, self._announced_at = sentinel, self._loop.time()
        self._hint.set()

    def node_changed(self, node: Node) -> None:
        """Handle a change in a node's connections or breakers."""
        self._hint.set()
        self.changed(node)

    def learn(self, slot: int, address: Place) -> Node:
        """Update a slot's owner from a MOVED reply."""
        node = self.at(address)
        self._slots[slot] = node
        if node not in self.serving:
            self.serving.append(node)
        self._latest = address
        self._hint.set()
        return node

    def at(self, place: Place) -> Node:
        """Return the node at an address, creating it if needed. Raises TierError beyond NODES_MAX."""
        node = self.nodes.get(place)
        if node is None:
            if len(self.nodes) >= NODES_MAX:
                raise TierError("protocol", f"more than {NODES_MAX} nodes")
            created = node = self.nodes[place] = Node(self.config, *place, self._random.random, self.node_changed, self.tracker)
            node.probe_key = lambda: self._probe_key(created)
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
            pause_s = DEGRADED_REFRESH_S if self._is_degraded() else self.config.refresh
            await asyncio.sleep(REFRESH_S_MIN)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(pause_s * (0.75 + self._random.random() / 2)):
                    await self._hint.wait()

    def _is_degraded(self) -> bool:
        return self.trouble is not None or any(node.reads.state != CLOSED or node.writes.state != CLOSED for node in self.serving)

    async def _refresh(self) -> None:
        before = self.trouble
        try:
            seeds = self._random.sample(self._seeds, len(self._seeds))
            if self._cluster:
                self._set_slots(await query_cluster(self.config, self._connections(), seeds))
            else:
                if self._loop.time() - self._announced_at < FAILOVER_WINDOW_S:
                    seeds.sort(key=lambda seed: seed != self._latest)
                self._set_primary(await query_sentinels(self.config, seeds, self._healthy_primary()))
        except Exception as error:  # including internal errors, which must not stop the refresh task
            self.trouble = error if isinstance(error, TierError) else TierError("protocol", repr(error))
            if before is None:
                self.on_topology_error(self.trouble)
            return
        self.trouble = None
        if before is not None:
            self.on_topology_error(None)
        self.refreshed += 1
        self.known.set()

    def _healthy_primary(self) -> Place | None:
        """Return the primary last reported by the Sentinels, if it is healthy."""
        primary = self._primary
        return (
            (primary.host, primary.port)
            if primary is not None and primary.reads.state == primary.writes.state == CLOSED and primary.connections
            else None
        )

    def _connections(self) -> list[tuple[Place, Connection]]:
        """Return healthy connections for topology queries, starting with the latest redirection's target."""
        addresses = [address for address, node in self.nodes.items() if node.reads.state == CLOSED and node.connections]
        self._random.shuffle(addresses)
        addresses.sort(key=lambda address: address != self._latest)
        return [
            (address, connection)
            for address in addresses[:QUERIED_NODES_MAX]
            if (connection := self.nodes[address].connection()) is not None
        ]

    def _set_primary(self, address: Place) -> None:
        self._primary = self.at(address)
        self._serve([self._primary])

    def _set_slots(self, ranges: list[Share]) -> None:
        slots: list[Node | None] = [None] * SLOTS
        for first, last, address in ranges:
            slots[first : last + 1] = [self.at(address)] * (last + 1 - first)
        self._slots = slots
        self._serve([self.nodes[address] for address in sorted({address for _, _, address in ranges})])

    def _serve(self, nodes: list[Node]) -> None:
        before, self.serving = self.serving, nodes
        demoted = [node for node in before if node not in nodes]
        for node in demoted:
            node.demoted()
        if demoted:
            for callback in self.failover_callbacks:
                callback()
        self._retire()

    def _retire(self) -> None:
        """Close nodes not mentioned recently. A migration target may serve no slots yet, but redirections keep it alive."""
        past = self._loop.time() - RETIRE_S
        for address in [address for address, node in self.nodes.items() if node.named_at < past]:
            self._run(self.nodes.pop(address).close())

    def _run(self, work: Coroutine[Any, Any, None]) -> None:
        self._tasks.start(work)
