"""Routes commands to a key's primary in standalone, Sentinel or Cluster mode, following redirections.

A command is retried if its connection breaks, so it must be idempotent.
"""

import asyncio
import contextlib
from collections.abc import Callable, Sequence
from random import Random
from time import monotonic
from typing import Final

from hiredis import ReplyError

from agent.cache.redis.breaker import CLOSED, Breaker
from agent.cache.redis.cluster.slots import SLOTS, key_slot
from agent.cache.redis.config import TierConfig
from agent.cache.redis.connection import Argument, Reply
from agent.cache.redis.interfaces import TierError
from agent.cache.redis.node import Node, classify_error
from agent.cache.redis.node_pool import NodePool
from agent.cache.redis.tracking import Tracker
from agent.cache.redis.validate import split_place
from agent.core.host_port import split_address

REDIRECTIONS_MAX: Final = 8
TRY_AGAIN_S: Final = 0.005
BREAKS_MAX: Final = 3
"""Broken connections tolerated per call. All connections to a node can fail together, and a retry may use one not yet known to be dead."""
RECENT_S: Final = 60.0
"""How long a denial is reported. Watching for the command's next success would cost every call time."""
_DENIED: Final = ("NOPERM", "ERR unknown command")
Call = tuple[bytes, tuple[Argument, ...]]
"""A key and the command."""
AT_ONCE_MAX: Final = 256
"""Larger batches are split, so that other callers' commands can be interleaved."""
IN_FLIGHT_MAX: Final = 1024
"""Concurrent calls to one tier. Further ones fail at once with `busy`."""


class Denials:
    """Remembers the commands that a tier's servers deny, which callers otherwise treat like any outage."""

    def __init__(self) -> None:
        self.on_denied: Callable[[str, str], None] = lambda command, error: None
        """Called for a command that has not been denied recently."""
        self._denied_at: dict[str, float] = {}

    def note(self, command: object, error: str) -> None:
        """Record an error reply, if an ACL or the provider has disabled the command."""
        if not error.startswith(_DENIED):
            return
        name = command.decode() if isinstance(command, bytes) else str(command)
        if name not in self.recent():
            self.on_denied(name, error.partition(", with args")[0])  # the arguments are user data
        self._denied_at[name] = monotonic()

    def recent(self) -> list[str]:
        since = monotonic() - RECENT_S
        return sorted(name for name, denied_at in self._denied_at.items() if denied_at > since)


class Client:
    """A Redis client for one event loop, usable between `start` and `close`.

    `probe` maps a number to a key that health probes may write. `random` supplies jitter.
    """

    def __init__(self, config: TierConfig, probe: Callable[[int], bytes], random: Random | None = None) -> None:
        self.config = config
        self.node_pool = NodePool(config, probe, random or Random())
        self.in_flight = 0
        self.redirected = 0
        """MOVED and ASK followed so far."""
        self.denials = Denials()
        self._closed = True

    def start(self) -> None:
        """Start connecting. Calls may be made immediately and wait for the connection."""
        self._loop = asyncio.get_running_loop()
        self._closed = False
        self.node_pool.start()

    async def close(self) -> None:
        """Close every connection. Pending calls fail with `gone`, and later ones with `closed`."""
        self._closed = True
        await self.node_pool.close()

    @property
    def available(self) -> bool:
        """Whether any node may accept reads."""
        pool = self.node_pool
        return not self._closed and (any(node.reads.state == CLOSED for node in pool.serving) or self._unknown)

    @property
    def writable(self) -> bool:
        """Whether any node may accept writes."""
        pool = self.node_pool
        return not self._closed and (any(node.writes.state == CLOSED for node in pool.serving) or self._unknown)

    @property
    def _unknown(self) -> bool:
        """Whether topology discovery has neither succeeded nor failed yet."""
        return not self.node_pool.serving and self.node_pool.trouble is None

    def track(self, tracker: Tracker) -> None:
        """Enable client tracking for reads made with `remember`. Call this before `start`."""
        self.node_pool.tracker = tracker

    def enter(self) -> None:
        """Increment `in_flight`, which the caller must decrement. Raises TierError: closed, busy."""
        if self._closed:
            raise TierError("closed")
        if self.in_flight >= IN_FLIGHT_MAX:
            raise TierError("busy", f"{self.in_flight} calls are in flight")
        self.in_flight += 1

    def now(self) -> float:
        """The loop's time."""
        return self._loop.time()

    async def call(self, key: bytes, command: tuple[Argument, ...], write: bool, remember: bool = False) -> Reply:
        """Send a command to the key's primary. Command errors are returned as ReplyError; node failures raise TierError.

        `remember` marks a cacheable read, which is tracked if the tracker wants the key.
        """
        entered = False
        try:
            self.enter()
            entered = True
            node = self.node_pool.of(key)
            if node is None:
                node = await self._wait_known(key)
            return await self._follow(node, command, write, key if remember and self.node_pool.tracker is not None else b"")
        except TierError:
            if remember and self.node_pool.tracker is not None:
                self.node_pool.tracker.failed(key)
            raise
        finally:
            self.in_flight -= entered

    async def _follow(self, node: Node, command: tuple[Argument, ...], write: bool, kept: bytes) -> Reply:
        """Send a command and follow redirections until the timeout."""
        deadline = self._loop.time() + self.config.timeout
        left_s: float = self.config.timeout
        text = ""
        asking = False
        broken = redirections = 0
        while left_s > 0 and redirections <= REDIRECTIONS_MAX:
            try:
                reply = await self._ask(node, command, write, left_s, asking, broken >= BREAKS_MAX, kept)
            except TierError as error:
                if error.reason == "timeout" and text.startswith("TRYAGAIN"):
                    break  # the same outcome whether the deadline falls during a retry or between two
                left_s = deadline - self._loop.time()
                if error.reason != "gone" or broken >= BREAKS_MAX or left_s <= 0:
                    raise
                broken += 1
                continue
            if type(reply) is not ReplyError:
                return reply
            text = str(reply)
            if text.startswith(("MOVED ", "ASK ")):
                asking = text.startswith("ASK")
                node = self._redirect(text, node)
                redirections += 1
            elif text.startswith("TRYAGAIN"):
                await asyncio.sleep(TRY_AGAIN_S)
            else:
                return reply
            left_s = deadline - self._loop.time()
        raise TierError("moved", f"received only {text.partition(' ')[0]} within {1000 * self.config.timeout:.0f} ms")

    async def _ask(
        self, node: Node, command: tuple[Argument, ...], write: bool, left_s: float, asking: bool, broken: bool, kept: bytes
    ) -> Reply:
        """Send one attempt to a node. `kept` is the key to track, if any.

        A lost connection counts as a node failure only if `broken` is set, after others have already failed during this call.
        A timeout counts only if earlier attempts left this one at least half of the call's time.
        """
        breaker = node.writes if write else node.reads
        ticket = breaker.admit()
        if not ticket:
            raise TierError("open", node.refused or node.name, breaker.why or "")
        began = self._loop.time()
        try:
            connection = node.connection()
            if connection is None:
                connection = await node.wait_connected(left_s)
            remember = bool(kept) and node.tracker is not None and node.tracker.begin_read(kept, connection)
            reply = await connection.call(*command, timeout_s=left_s, asking=asking, remember=remember)
        except TierError as error:
            cut_short = error.reason == "timeout" and left_s < self.config.timeout / 2
            if cut_short or error.reason == "busy" or (error.reason == "gone" and not broken):
                breaker.gave_up(ticket)
            else:
                node.record_failure(breaker, ticket, began, error.reason)
            raise
        except BaseException:
            breaker.gave_up(ticket)
            raise
        if type(reply) is ReplyError:
            self.denials.note(command[0], str(reply))
            failure = classify_error(str(reply))
            if failure is not None:
                if write or failure[0] != "full":
                    node.record_failure(breaker, ticket, began, failure[0])
                else:
                    breaker.gave_up(ticket)  # an invalidation that was sent past the write breaker says nothing about reads
                self.node_pool.hint()
                raise TierError(failure[0], str(reply))
        if breaker.record_success(ticket, self._loop.time()):
            self.node_pool.node_changed(node)
        return reply

    def _redirect(self, text: str, source: Node) -> Node:
        """Return the target of ``MOVED 3999 host:port`` or ``ASK …``. An empty host means the responding node's host."""
        kind, _, rest = text.partition(" ")
        slot, _, target = rest.partition(" ")
        host, port = split_address(target)
        address = split_place(f"[{host}]:{port}" if ":" in host else f"{host or source.host}:{port}")
        if address is None or not slot.isdecimal() or int(slot) >= SLOTS:
            raise TierError("protocol", text)
        self.redirected += 1
        return self.node_pool.learn(int(slot), address) if kind == "MOVED" else self.node_pool.at(address)

    async def _wait_known(self, key: bytes) -> Node:
        """Wait up to the call timeout for the key's node to be known. Fails immediately if topology discovery has failed."""
        pool = self.node_pool
        if not pool.known.is_set() and pool.trouble is None:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self.config.timeout):
                    await pool.known.wait()
        node = pool.of(key)
        if node is not None:
            return node
        pool.hint()
        if pool.known.is_set():
            raise TierError("cluster_down", f"no node serves slot {key_slot(key)}")
        failure = pool.trouble
        raise TierError("open", failure.detail, failure.reason) if failure is not None else TierError("timeout", "no topology yet")


# Pipelines many commands without a task for each. A command that meets an error or an unavailable node falls back to `Client.call`.


class _Sent:
    __slots__ = ("breaker", "future", "node", "ticket")

    def __init__(self, future: asyncio.Future[Reply], node: Node, breaker: Breaker, ticket: int) -> None:
        self.future = future
        self.node = node
        self.breaker = breaker
        self.ticket = ticket


async def call_each(client: Client, calls: Sequence[Call], *, write: bool, remember: bool = False) -> list[Reply | TierError]:
    """Run the commands like `Client.call`, and return a reply or TierError for each."""
    replies: list[Reply | TierError] = []
    for start in range(0, len(calls), AT_ONCE_MAX):
        replies += await _call_batch(client, calls[start : start + AT_ONCE_MAX], write=write, remember=remember)
    _report_failed_reads(client, [key for key, _ in calls], replies, remember)
    return replies


async def get_each(client: Client, names: Sequence[bytes], remember: bool = False) -> list[Reply | TierError]:
    """Return each key's value or TierError. Uses one MGET if a single node has all keys; in a cluster, MGET covers only one slot."""
    replies: list[Reply | TierError] = []
    for start in range(0, len(names), AT_ONCE_MAX):
        batch = names[start : start + AT_ONCE_MAX]
        found = await _mget(client, batch, remember) if len(batch) > 1 and client.config.mode != "cluster" else None
        replies += (
            found
            if found is not None
            else await _call_batch(client, [(name, ("GET", name)) for name in batch], write=False, remember=remember)
        )
    _report_failed_reads(client, names, replies, remember)
    return replies


def _report_failed_reads(client: Client, keys: Sequence[bytes], replies: Sequence[Reply | TierError], remember: bool) -> None:
    tracker = client.node_pool.tracker
    if remember and tracker is not None:
        for key, reply in zip(keys, replies, strict=True):
            if isinstance(reply, TierError):
                tracker.failed(key)


async def _mget(client: Client, names: Sequence[bytes], remember: bool) -> list[Reply | TierError] | None:
    """Fetch the keys with one MGET, or return None to fall back to separate commands."""
    try:
        client.enter()
    except TierError as error:
        return [error] * len(names)
    sent: _Sent | None = None
    try:
        began = client.now()
        sent = _send(client, names, ("MGET", *names), write=False, remember=remember)
        reply = await _answer(client, sent, began) if sent is not None else None
        sent = None
    finally:
        client.in_flight -= 1
        if sent is not None:
            sent.breaker.gave_up(sent.ticket)
    if isinstance(reply, TierError):
        return [reply] * len(names)
    return reply if type(reply) is list and len(reply) == len(names) else None


async def _call_batch(client: Client, calls: Sequence[Call], *, write: bool, remember: bool) -> list[Reply | TierError]:
    sent: list[_Sent | None] = []
    replies: list[Reply | TierError] = []
    retries: list[int] = []
    try:
        client.enter()
    except TierError as error:
        return [error] * len(calls)
    began = client.now()
    try:
        for key, command in calls:
            sent.append(_send(client, (key,), command, write=write, remember=remember))
        for at, one in enumerate(sent):
            reply = await _answer(client, one, began) if one is not None else None
            if one is None or type(reply) is ReplyError:
                retries.append(at)
            replies.append(reply)
    finally:
        client.in_flight -= 1
        for one in sent[len(replies) :]:
            if one is not None:
                one.future.cancel()
                one.breaker.gave_up(one.ticket)
    if retries:
        fallbacks = [client.call(*calls[at], write, remember) for at in retries]
        for at, reply in zip(retries, await asyncio.gather(*fallbacks, return_exceptions=True), strict=True):
            if isinstance(reply, BaseException) and not isinstance(reply, TierError | ReplyError):
                raise reply
            replies[at] = reply
    return replies


def _send(client: Client, keys: Sequence[bytes], command: tuple[Argument, ...], *, write: bool, remember: bool) -> _Sent | None:
    """Send a command whose keys are all on one node, or return None to fall back to `Client.call`."""
    node = client.node_pool.of(keys[0])
    if node is None:
        return None
    breaker = node.writes if write else node.reads
    connection = node.connection() if breaker.state == CLOSED else None
    if connection is None:
        return None
    remembered = False
    if remember and node.tracker is not None:
        for key in keys:
            remembered |= node.tracker.begin_read(key, connection)
    return _Sent(connection.call(*command, remember=remembered), node, breaker, breaker.admit())


async def _answer(client: Client, sent: _Sent, began: float) -> Reply | TierError:
    """Await a reply. A ReplyError means that the command must be retried through `Client.call`."""
    try:
        reply = await sent.future
    except TierError as error:
        if error.reason in ("gone", "busy"):
            sent.breaker.gave_up(sent.ticket)
            return error if error.reason == "busy" else ReplyError("GONE")
        sent.node.record_failure(sent.breaker, sent.ticket, began, error.reason)
        return error
    if type(reply) is not ReplyError:
        sent.breaker.record_success(sent.ticket, client.now())
    return reply
