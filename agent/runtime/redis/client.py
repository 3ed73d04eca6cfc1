"""Routes commands to a key's primary in standalone, Sentinel or Cluster mode, following redirections.

A command is retried if its connection breaks, so it must be idempotent.
"""

import asyncio
import contextlib
from collections.abc import Callable
from random import Random
from typing import Final

from hiredis import ReplyError

from agent.core.rediscluster.slots import SLOTS, key_slot
from agent.runtime.redis.breaker import CLOSED
from agent.runtime.redis.config import TierConfig
from agent.runtime.redis.connection import Argument, Reply
from agent.runtime.redis.interfaces import TierError
from agent.runtime.redis.node import Node, trouble_of
from agent.runtime.redis.node_pool import NodePool
from agent.runtime.redis.tracking import Tracker
from agent.runtime.redis.validate import split_place

REDIRECTIONS_MAX: Final = 8
TRY_AGAIN_S: Final = 0.005
BREAKS_MAX: Final = 3
"""Connections that may break under one call: all to a node can at once, and a call be given to the next of them before it shows."""


class Client:
    """Between `start` and `close`, in one loop. probe: a key of a number, which probes write; random: of the jitter."""

    def __init__(self, config: TierConfig, probe: Callable[[int], bytes], random: Random | None = None) -> None:
        self.config = config
        self.roster = NodePool(config, probe, random or Random())
        self.in_flight = 0
        self.redirected = 0
        """MOVED and ASK followed so far."""
        self._closed = True

    def start(self) -> None:
        """Begins to connect; calls may be made at once, and wait for it."""
        self._loop = asyncio.get_running_loop()
        self._closed = False
        self.roster.start()

    async def close(self) -> None:
        """Ends every connection; what waits fails with `gone`, what comes after with `closed`."""
        self._closed = True
        await self.roster.close()

    @property
    def available(self) -> bool:
        """Somebody may be asked to read."""
        roster = self.roster
        return not self._closed and (any(node.reads.state == CLOSED for node in roster.serving) or self._unknown)

    @property
    def writable(self) -> bool:
        """Somebody may be asked to write."""
        roster = self.roster
        return not self._closed and (any(node.writes.state == CLOSED for node in roster.serving) or self._unknown)

    @property
    def _unknown(self) -> bool:
        """Nothing speaks against it yet."""
        return not self.roster.serving and self.roster.trouble is None

    def track(self, tracker: Tracker) -> None:
        """Have changes told of what is read with `remember`. Before `start`."""
        self.roster.tracker = tracker

    def enter(self) -> None:
        """One more call is in flight; who makes it takes it off again. Raises TierError: closed, busy."""
        if self._closed:
            raise TierError("closed")
        if self.in_flight >= self.config.in_flight_max:
            raise TierError("busy", f"{self.in_flight} calls are in flight")
        self.in_flight += 1

    def now(self) -> float:
        """The loop's time."""
        return self._loop.time()

    async def call(self, key: bytes, words: tuple[Argument, ...], write: bool, remember: bool = False) -> Reply:
        """What the key's primary answers; an error that is the call's and not the node's as a ReplyError. Raises TierError. remember: the
        value may be kept, where the tracker wants it."""
        entered = False
        try:
            self.enter()
            entered = True
            node = self.roster.of(key)
            if node is None:
                node = await self._wait_known(key)
            return await self._follow(node, words, write, key if remember and self.roster.tracker is not None else b"")
        except TierError:
            if remember and self.roster.tracker is not None:
                self.roster.tracker.failed(key)
            raise
        finally:
            self.in_flight -= entered

    async def _follow(self, node: Node, words: tuple[Argument, ...], write: bool, kept: bytes) -> Reply:
        """Asks, and goes where it is sent, until the time is over."""
        deadline = self._loop.time() + self.config.timeout
        left_s: float = self.config.timeout
        text = ""
        asking = False
        broken = redirections = 0
        while left_s > 0 and redirections <= REDIRECTIONS_MAX:
            try:
                answer = await self._ask(node, words, write, left_s, asking, broken >= BREAKS_MAX, kept)
            except TierError as error:
                left_s = deadline - self._loop.time()
                if error.reason != "gone" or broken >= BREAKS_MAX or left_s <= 0:
                    raise
                broken += 1
                continue
            if type(answer) is not ReplyError:
                return answer
            text = str(answer)
            if text.startswith(("MOVED ", "ASK ")):
                asking = text.startswith("ASK")
                node = self._redirect(text, node)
                redirections += 1
            elif text.startswith("TRYAGAIN"):
                await asyncio.sleep(TRY_AGAIN_S)
            else:
                return answer
            left_s = deadline - self._loop.time()
        raise TierError("moved", f"received only {text.partition(' ')[0]} within {1000 * self.config.timeout:.0f} ms")

    async def _ask(
        self, node: Node, words: tuple[Argument, ...], write: bool, left_s: float, asking: bool, broken: bool, kept: bytes
    ) -> Reply:
        """broken: connections broke under this call already. That some do says little, as others are made; that one more does is trouble.
        kept: the key whose value may be kept."""
        breaker = node.writes if write else node.reads
        ticket = breaker.admit()
        if not ticket:
            raise TierError("open", node.refused or node.name, breaker.why or "")
        began = self._loop.time()
        try:
            connection = node.connection()
            if connection is None:
                connection = await node.came(left_s)
            remember = bool(kept) and node.tracker is not None and node.tracker.asks(kept, connection)
            answer = await connection.call(*words, timeout_s=left_s, asking=asking, remember=remember)
        except TierError as error:
            if error.reason == "busy" or (error.reason == "gone" and not broken):
                breaker.gave_up(ticket)
            else:
                node.record_failure(breaker, ticket, began, error.reason)
            raise
        except BaseException:
            breaker.gave_up(ticket)
            raise
        if type(answer) is ReplyError:
            trouble = trouble_of(str(answer))
            if trouble is not None:
                node.record_failure(breaker, ticket, began, trouble[0])
                self.roster.hint()
                raise TierError(trouble[0], str(answer))
        if breaker.succeeded(ticket, self._loop.time()):
            self.roster.node_changed(node)
        return answer

    def _redirect(self, text: str, asked: Node) -> Node:
        """Where ``MOVED 3999 host:port`` or ``ASK …`` sends us. A node that does not know its own address names none: it is the same."""
        kind, _, rest = text.partition(" ")
        slot, _, target = rest.partition(" ")
        host, _, port = target.rpartition(":")
        place = split_place(f"[{host}]:{port}" if ":" in host else f"{host or asked.host}:{port}")
        if place is None or not slot.isdecimal() or int(slot) >= SLOTS:
            raise TierError("protocol", text)
        self.redirected += 1
        return self.roster.learn(int(slot), place) if kind == "MOVED" else self.roster.at(place)

    async def _wait_known(self, key: bytes) -> Node:
        """The key's node once there is one; at most for a call's time, and not at all where asking for it has failed already."""
        roster = self.roster
        if not roster.known.is_set() and roster.trouble is None:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self.config.timeout):
                    await roster.known.wait()
        node = roster.of(key)
        if node is not None:
            return node
        roster.hint()
        if roster.known.is_set():
            raise TierError("cluster_down", f"no node serves slot {key_slot(key)}")
        trouble = roster.trouble
        raise TierError("open", trouble.detail, trouble.reason) if trouble is not None else TierError("timeout", "no topology yet")
