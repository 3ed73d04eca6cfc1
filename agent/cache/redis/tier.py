"""Implements `Tier` on Redis."""

import asyncio
import math
import re
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from random import Random
from secrets import randbelow
from time import monotonic, perf_counter
from typing import Final

from hiredis import ReplyError

from agent.cache.objects.core.version import Version, encode
from agent.cache.redis import layout, purge_ledger
from agent.cache.redis.breaker import CLOSED
from agent.cache.redis.client import AT_ONCE_MAX, Call, Client, call_each, get_each
from agent.cache.redis.config import TierConfig
from agent.cache.redis.connect import OLD_CLIENT_NAME
from agent.cache.redis.connection import Argument, Reply
from agent.cache.redis.interfaces import (
    LOG_END,
    Absent,
    Continuity,
    Found,
    Key,
    LastPurges,
    Leased,
    Mismatch,
    Older,
    Purge,
    PurgePage,
    Stored,
    TierError,
    Void,
    Wait,
)
from agent.cache.redis.ledger_watch import LedgerWatch
from agent.cache.redis.node import STEP_TIMEOUT_S, NodeSweep
from agent.cache.redis.scripts import LEASE, NOW_AND_VALUE, PUT, RELEASE, RENEW, RISE, Script, wall_ms
from agent.core.clocks import hybrid
from agent.core.clocks.hybrid import physical_ms
from agent.core.histogram import Histogram

_RECORD_HEAD: Final = bytes((layout.MAGIC, layout.FORMAT, 0, 0))
STEP_MS: Final = 1_000
"""An agent that stalls for longer than this minus RENEW_S loses its leases: another agent loads the key, and its own fill is rejected."""
RENEW_S: Final = 0.3
HELD_MAX: Final = 65_536
"""Maximum leases renewed. Further ones last a single step."""
MARGIN_MS: Final = 10_000
"""How long a namespace's newest stamp is kept after the server's clock has passed it."""
ROUNDING_MS: Final = 2
SEARCH_RESULT_MS: Final = 3_600_000
LATENCY_BOUNDS_S: Final = (0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0)


class TierStats:
    """Counters since the start."""

    def __init__(self) -> None:
        self.operations: dict[tuple[str, str], int] = {}
        """Counts by (operation, outcome). Each key of a batch counts separately."""
        self.errors: dict[str, int] = {}
        """By TierError's reason."""
        self.latency = Histogram(LATENCY_BOUNDS_S)
        """Latency of the calls that received a reply."""

    def count(self, operation: str, outcome: str) -> None:
        key = (operation, outcome)
        self.operations[key] = self.operations.get(key, 0) + 1

    def fail(self, operation: str, reason: str) -> None:
        self.count(operation, "error")
        self.errors[reason] = self.errors.get(reason, 0) + 1


class LeaseRenewer:
    """Renews fill leases in one-second steps, so that a killed agent blocks others for at most a second.

    Renews this agent's leases in one tier, `step_ms` at a time. Names and tokens are in their Redis encoding.
    """

    def __init__(self, client: Client, stats: TierStats, step_ms: int = STEP_MS, renew_s: float = RENEW_S) -> None:
        self.step_ms = step_ms
        self._renew_s = renew_s
        self._client = client
        self._stats = stats
        self._held: dict[tuple[bytes, bytes], float] = {}
        """The loop time until which to renew each (name, token)."""
        self._renewing: asyncio.Task[None] | None = None

    def __len__(self) -> int:
        return len(self._held)

    def have(self, name: bytes, token: bytes, lease_ms: int) -> None:
        """Keep renewing a newly granted lease for `lease_ms`."""
        if lease_ms <= self.step_ms or len(self._held) >= HELD_MAX:
            return
        self._held[name, token] = asyncio.get_running_loop().time() + lease_ms / 1000.0
        if self._renewing is None or self._renewing.done():
            self._renewing = asyncio.ensure_future(self._renew())

    def forget(self, name: bytes, token: bytes) -> None:
        """Stop renewing a lease that was used or released."""
        self._held.pop((name, token), None)

    async def _renew(self) -> None:
        loop = asyncio.get_running_loop()
        while self._held:
            await asyncio.sleep(self._renew_s)
            now = loop.time()
            calls: list[Call] = []
            renewing: list[tuple[bytes, bytes]] = []
            for (name, token), until in list(self._held.items()):
                left_ms = int((until - now) * 1000.0)
                if left_ms <= 0:
                    del self._held[name, token]
                    continue
                calls.append((name, ("EVALSHA", RENEW.sha1, 1, name, token, min(left_ms, self.step_ms), wall_ms())))
                renewing.append((name, token))
            for held, call, reply in zip(renewing, calls, await call_each(self._client, calls, write=True), strict=True):
                if type(reply) is ReplyError and str(reply).startswith("NOSCRIPT"):
                    name, command = call
                    reply = await _or_error(self._client.call(name, ("EVAL", RENEW.text, *command[2:]), write=True))
                if isinstance(reply, TierError):
                    self._stats.fail("lease", reply.reason)  # the next renewal may still be in time
                elif reply != 1:
                    self._held.pop(held, None)  # invalidated by a write or taken over; the fill will be rejected

    def stop(self) -> None:
        if self._renewing is not None:
            self._renewing.cancel()


class RedisTier:
    """A `Tier`, usable between `start` and `close`. `random` supplies jitter."""

    def __init__(self, name: str, config: TierConfig, random: Random | None = None) -> None:
        self.name = name
        self.config = config
        self.stats = TierStats()
        self.names = layout.KeyLayout(config.prefix)
        self.client = Client(config, self.names.probe, random)
        self.holding = LeaseRenewer(self.client, self.stats)
        self._ledgers = LedgerWatch(self.client)
        self._server_offset_ms: float | None = None
        """The most by which the server's clock exceeds our monotonic one."""
        self.script_errors: dict[str, str] = {}
        """The server's error for each script whose last run it rejected, by SHA-1."""
        self.on_script_error: Callable[[str], None] = lambda _: None
        """Called when a script starts to fail."""

    def start(self) -> None:
        """Start connecting in the background. This does not fail if Redis is down."""
        self.client.start()

    async def close(self) -> None:
        self.holding.stop()
        await self.client.close()

    @property
    def available(self) -> bool:
        return self.client.available

    @property
    def writable(self) -> bool:
        return self.client.writable

    async def get(self, key: Key) -> bytes | None:
        return await self._get(self.names.record(key.namespace, key.key))

    async def _get(self, name: bytes) -> bytes | None:
        stats = self.stats
        began = perf_counter()
        try:
            value = layout.record_in(_as_bytes(await self.client.call(name, ("GET", name), write=False, remember=True)))
        except TierError as error:
            stats.fail("get", error.reason)
            raise
        stats.latency.add(perf_counter() - began)
        stats.count("get", "miss" if value is None else "hit")
        return value

    async def get_many(self, keys: Sequence[Key]) -> list[bytes | None]:
        names = [self.names.record(key.namespace, key.key) for key in keys]
        values = await self._values("get", names, remember=True)
        errors = [value for value in values if isinstance(value, TierError)]
        if errors and len(errors) == len(values):
            raise errors[0]
        return [None if isinstance(value, TierError) else layout.record_in(value) for value in values]

    async def get_or_lease(self, key: Key, token: int, lease_ms: int, *, seen: Version | None = None) -> Found | Leased | Wait:
        name = self.names.record(key.namespace, key.key)
        if not self._accepts_writes(name):
            return await self._found_or_raise(name)
        lease_ms = min(lease_ms, layout.LEASE_MS_MAX)
        args = (_token(token), min(lease_ms, self.holding.step_ms), b"" if seen is None else _RECORD_HEAD + encode(seen), wall_ms())
        reply = await self._timed("lease", self.run_script(LEASE, name, args))
        kind, record = int(reply[0]), _as_bytes(reply[1]) or b""
        if kind == 1:
            self.stats.count("lease", "hit")
            return Found(record)
        self.stats.count("lease", "leased" if kind == 2 else "wait")
        if kind == 3:
            return Wait(int(reply[2]), record or None, int.from_bytes(reply[3], "big"))
        self.holding.have(name, _token(token), lease_ms)
        return Leased(token, record or None)

    async def release(self, key: Key, token: int) -> bool:
        name = self.names.record(key.namespace, key.key)
        self.holding.forget(name, _token(token))
        reply = await self._timed("lease", self.run_script(RELEASE, name, (_token(token),)))
        self.stats.count("lease", "done")
        return bool(reply)

    async def put(
        self, key: Key, record: bytes, ttl_ms: int, *, token: int = 0, expect: Version | Absent | None = None
    ) -> Stored | Older | Void | Mismatch:
        return await self._put("put", key, record, ttl_ms, token, expect, b"0")

    async def put_many(self, items: Sequence[tuple[Key, bytes, int]]) -> list[Stored | Older | TierError]:
        calls: list[Call] = []
        for key, record, ttl_ms in items:
            name = self.names.record(key.namespace, key.key)
            calls.append((name, ("EVALSHA", PUT.sha1, 1, name, *_put_args(record, ttl_ms, 0, None, b"0"))))
        began, sent_at = perf_counter(), monotonic()
        found: list[Stored | Older | TierError] = []
        replies = await call_each(self.client, calls, write=True)
        await self._on_puts([(key, record, reply) for (key, record, _), reply in zip(items, replies, strict=True)], sent_at)
        for reply, (key, record, ttl_ms) in zip(replies, items, strict=True):
            if type(reply) is ReplyError:  # `_put` loads a missing script or handles the error
                reply = await _or_error(self._put_one("put", key, record, ttl_ms, b"0"))
            elif isinstance(reply, TierError):
                self.stats.fail("put", reply.reason)
            else:
                reply = self._put_result("put", reply)
            assert isinstance(reply, Stored | Older | TierError)
            found.append(reply)
        self.stats.latency.add(perf_counter() - began)
        return found

    async def delete(self, key: Key, tombstone: bytes, ttl_ms: int) -> Stored | Older:
        return await self._put_one("delete", key, tombstone, ttl_ms, b"1")

    async def drop(self, key: Key) -> None:
        name = self.names.record(key.namespace, key.key)
        _checked(await self._timed("delete", self.client.call(name, ("DEL", name), write=True)))
        self.stats.count("delete", "done")

    async def append_purges(self, namespace: str, purges: Sequence[Purge], ttl_ms: int, *, relayed: int = 0) -> None:
        args: list[Argument] = [ttl_ms, purge_ledger.ENTRIES_MAX, purge_ledger.LOG_ENTRIES_MAX, relayed, wall_ms()]
        for purge in purges:
            args += (purge_ledger.member(purge.tag), _stamp(purge.stamp) + purge.tag.encode())
        ledger = self.names.purge_ledger(namespace)
        latest = await self._timed("tag", self.run_script(purge_ledger.APPEND, ledger, tuple(args), write=not self._is_full(ledger)))
        # A delayed purge must not hide a later one whose stamp key was evicted.
        timely = [purge for purge, latest_ms in zip(purges, latest, strict=True) if latest_ms == physical_ms(purge.stamp)]
        for at in range(0, len(timely), AT_ONCE_MAX):
            await _all([self._raise_stamp(namespace, purge, ttl_ms) for purge in timely[at : at + AT_ONCE_MAX]])
        self.stats.count("tag", "done")

    async def _raise_stamp(self, namespace: str, purge: Purge, ttl_ms: int) -> None:
        """Write the tag's own key, which has the exact stamp and survives the ledger's loss."""
        name = self.names.tag(namespace, purge.tag)
        args = (_stamp(purge.stamp), ttl_ms)
        await self._timed("tag", self.run_script(RISE, name, args, write=not self._is_full(name)))

    async def read_purges(self, namespace: str, position: int) -> PurgePage:
        ledger = self.names.purge_ledger(namespace)
        try:
            last = await self._ledgers.last_page(ledger, position)
        except TierError as error:
            self.stats.fail("tag", error.reason)
            raise
        if last is not None:
            return last._replace(purges=[], continuity=Continuity.COMPLETE)
        return await self._ledgers.read(ledger, partial(self._read_page, namespace, position))

    async def _read_page(self, namespace: str, position: int) -> PurgePage:
        ledger, args = self.names.purge_ledger(namespace), (position, purge_ledger.PAGE_ENTRIES_MAX)
        sent_at = monotonic()
        named, flat, exists, server_ms = await self._timed("tag", self.run_script(purge_ledger.READ, ledger, args, write=False))
        self._on_server_time(server_ms, sent_at)
        if not exists and self.config.mode == "cluster":
            await self._create_ledger(namespace)
        head, start, trimmed_ms, relayed = named
        entries, positions = flat[::2], flat[1::2]
        if position in (head, start) or positions[:1] == [position]:
            continuity = Continuity.COMPLETE
        elif position == LOG_END or position < start:
            continuity = Continuity.SKIPPED
        else:
            continuity = Continuity.LOST
        purges = [_purge(entry) for entry, at in zip(entries, positions, strict=True) if at != position]
        reached = positions[-1] if positions else head
        trimmed_stamp = _last_stamp(trimmed_ms) if trimmed_ms else 0
        return PurgePage(purges, reached, continuity, reached >= head, trimmed_stamp, relayed)

    async def _create_ledger(self, namespace: str) -> None:
        """A slot's migration reports only the keys that exist, so an absent ledger cannot be watched."""
        ledger = self.names.purge_ledger(namespace)
        if (tracker := self.client.node_pool.tracker) is None:
            return
        tracker.failed(ledger)
        if self._accepts_writes(ledger):
            with suppress(TierError):
                await self.open_generation(namespace)

    async def last_purges(self, namespace: str, tags: Sequence[str]) -> LastPurges:
        members = (purge_ledger.GENERATION, purge_ledger.FLOOR, *map(purge_ledger.member, tags))
        values, scores = await asyncio.gather(
            self._values("tag", [self.names.tag(namespace, tag) for tag in tags]),
            self._timed("tag", self.run_script(purge_ledger.LOOK_UP, self.names.purge_ledger(namespace), members, write=False)),
        )
        generation, floor_ms, *times_ms = scores
        stamps = []
        for tag, value, listed_ms in zip(tags, values, times_ms, strict=True):
            if isinstance(value, TierError) and not listed_ms:
                raise value
            exact = int.from_bytes(value, "big") if isinstance(value, bytes) and len(value) == layout.STAMP_BYTES else 0
            purged_ms = listed_ms or (floor_ms if tag and not exact else 0)
            stamps.append(exact if physical_ms(exact) >= purged_ms else _last_stamp(purged_ms))
        return LastPurges(stamps, generation)

    async def open_generation(self, namespace: str) -> int:
        candidate = 1 + randbelow(1 << 32)
        return int(await self._timed("tag", self.run_script(purge_ledger.OPEN, self.names.purge_ledger(namespace), (candidate,))))

    def on_failover(self, callback: Callable[[], None]) -> bool:
        self.client.node_pool.failover_callbacks.append(callback)
        return self.config.mode != "standalone"

    def _is_full(self, name: bytes) -> bool:
        """Whether the key's node refuses writes for lack of memory. It still accepts invalidations, so they bypass its write breaker."""
        node = self.client.node_pool.of(name)
        return node is not None and node.writes.why == "full"

    async def _put_one(self, operation: str, key: Key, record: bytes, ttl_ms: int, ends_lease: bytes) -> Stored | Older:
        reply = await self._put(operation, key, record, ttl_ms, 0, None, ends_lease)
        assert isinstance(reply, Stored | Older)  # the other results require a token or an expected version
        return reply

    async def _put(
        self, operation: str, key: Key, record: bytes, ttl_ms: int, token: int, expect: Version | Absent | None, ends_lease: bytes
    ) -> Stored | Older | Void | Mismatch:
        args = _put_args(record, ttl_ms, token, expect, ends_lease)
        name = self.names.record(key.namespace, key.key)
        bypasses = operation == "delete" and self._is_full(name)
        sent_at = monotonic()
        try:
            reply = await self._timed(operation, self.run_script(PUT, name, args, write=not bypasses))
            await self._on_puts([(key, record, reply)], sent_at)
            return self._put_result(operation, reply)
        finally:
            if token:
                self.holding.forget(name, _token(token))  # even on failure: the token is never reused, and others may load the key

    def _put_result(self, operation: str, reply: Reply) -> Stored | Older | Void | Mismatch:
        kind = int(reply[0])
        self.stats.count(operation, ("stored", "older", "void", "mismatch")[kind - 1])
        if kind == 1:
            return Stored()
        if kind == 3:
            return Void()
        current = _as_bytes(reply[1]) or b""
        return Older(current) if kind == 2 else Mismatch(current or None)

    def _accepts_writes(self, name: bytes) -> bool:
        node = self.client.node_pool.of(name)
        return node is None or node.writes.state == CLOSED or node.reads.state != CLOSED

    async def _found_or_raise(self, name: bytes) -> Found:
        """Read from a read-only node. Raises TierError on a miss, because no lease can be granted."""
        record = await self._get(name)
        if record is not None and layout.rank(record) is not None and not layout.is_tombstone(record):
            return Found(record)
        node = self.client.node_pool.of(name)
        error = TierError("open", "no lease can be given", (node.writes.why if node is not None else None) or "")
        self.stats.fail("lease", error.reason)
        raise error

    async def run_script(self, script: Script, name: bytes, args: tuple[Argument, ...], *, write: bool = True) -> Reply:
        """Run a script on one key, under the breaker for writes or for reads. Raises TierError."""
        remember = script is LEASE or script is purge_ledger.READ  # the scripts whose results may be cached
        try:
            reply = await self.client.call(name, ("EVALSHA", script.sha1, 1, name, *args), write=write, remember=remember)
            if type(reply) is ReplyError and str(reply).startswith("NOSCRIPT"):
                reply = await self.client.call(name, ("EVAL", script.text, 1, name, *args), write=write, remember=remember)
            _checked(reply)
        except TierError as error:
            if error.reason in ("protocol", "refused"):
                if script.sha1 not in self.script_errors:
                    self.on_script_error(error.detail)
                self.script_errors[script.sha1] = error.detail
            raise
        self.script_errors.pop(script.sha1, None)
        return reply

    async def _timed[T](self, operation: str, work: Awaitable[T]) -> T:
        began = perf_counter()
        try:
            reply = await work
        except TierError as error:
            self.stats.fail(operation, error.reason)
            raise
        self.stats.latency.add(perf_counter() - began)
        return reply

    async def _values(self, operation: str, names: Sequence[bytes], remember: bool = False) -> list[bytes | TierError | None]:
        """Return each key's value or error."""
        began = perf_counter()
        values: list[bytes | TierError | None] = []
        for reply in await get_each(self.client, names, remember):
            value = reply if reply is None or isinstance(reply, bytes | TierError) else TierError("protocol", str(reply))
            if isinstance(value, TierError):
                self.stats.fail(operation, value.reason)
            else:
                self.stats.count(operation, "miss" if value is None else "hit")
            values.append(value)
        self.stats.latency.add(perf_counter() - began)
        return values

    # -- stamps ahead of the server's clock, which are recorded so that a purge can be stamped above every earlier write and load

    async def has_records(self, namespace: str) -> bool:
        """Return whether the namespace has a key. This scans the tier, so agents share the result for an hour. Raises TierError."""
        search = partial(_has_key, self, lambda key: key.namespace == namespace)
        return await self._shared_search(self.names.search_result(namespace), search, SEARCH_RESULT_MS)

    async def plain_names_end(self, poll_s: float) -> float:
        """Return the Unix time at which to stop allowing for agents of 0.9. It is infinite while one is connected. Raises TierError.

        It lies a few polls after the last sighting, so all agents learn it in time and switch together. While some had switched, two
        conditional puts of a new key could both succeed. The search lists all clients, so agents share its result.
        """
        name, poll_ms = self.names.plain_names_end, round(poll_s * 1000)
        if await self._shared_search(self.names.old_clients, partial(_has_old_client, self.client), poll_ms):
            with suppress(TierError):
                await self.client.call(name, ("SET", name, wall_ms() + 3 * poll_ms, "PX", SEARCH_RESULT_MS), write=True)
            return math.inf
        end_ms = await self.client.call(name, ("GET", name), write=False)
        return int(end_ms) / 1000 if isinstance(end_ms, bytes) and end_ms.isdigit() else 0.0

    async def _shared_search(self, name: bytes, search: Callable[[], Awaitable[bool]], ttl_ms: int) -> bool:
        if (known := await self.client.call(name, ("GET", name), write=False)) in (b"0", b"1"):
            return bool(known == b"1")
        is_found = await search()
        with suppress(TierError):
            await self.client.call(name, ("SET", name, int(is_found), "PX", ttl_ms), write=True)
        return is_found

    async def newest_stamp(self, namespace: str) -> int:
        return await self._timed("tag", self._read_newest(namespace))

    def _on_server_time(self, server_ms: int, sent_at: float) -> None:
        """Note the time in the reply to a script that was sent at this monotonic time. It is 0 if scripts cannot read it."""
        if server_ms:
            self._server_offset_ms = server_ms - sent_at * 1000

    async def _read_newest(self, namespace: str) -> int:
        server_ms, ahead = await self.run_script(NOW_AND_VALUE, self.names.newest(namespace), (), write=False)
        return max(hybrid.make(server_ms), hybrid.decode(ahead) if len(ahead) == hybrid.STAMP_BYTES else 0)

    async def reserve_stamp(self, namespace: str, stamp: int, margin_ms: int = 0) -> None:
        if self._server_offset_ms is None:
            return
        lead_ms = physical_ms(stamp) - int(monotonic() * 1000 + self._server_offset_ms)
        if lead_ms > ROUNDING_MS:
            await self._raise_newest(namespace, stamp + hybrid.make(margin_ms), lead_ms + margin_ms)

    async def _on_puts(self, puts: Sequence[tuple[Key, bytes, Reply]], sent_at: float) -> None:
        """Record the stamps of stored values, given each record and the reply to its put."""
        ahead: dict[str, tuple[int, int]] = {}
        for key, record, reply in puts:
            if not isinstance(reply, list) or reply[0] != 1 or layout.is_tombstone(record):
                continue
            stamp, server_ms = layout.stamp(record), reply[1]
            self._on_server_time(server_ms, sent_at)
            lead_ms = physical_ms(stamp) - server_ms
            if server_ms and lead_ms > 0:
                ahead[key.namespace] = max((stamp, lead_ms), ahead.get(key.namespace, (0, 0)))
        for namespace, (stamp, lead_ms) in ahead.items():
            await self._raise_newest(namespace, stamp, lead_ms)

    async def _raise_newest(self, namespace: str, stamp: int, lead_ms: int) -> None:
        """A failure fails no put and no load: a conditional put that has taken effect must be reported as such."""
        with suppress(TierError):
            await self.run_script(RISE, self.names.newest(namespace), (hybrid.encode(stamp), lead_ms + MARGIN_MS))


async def sweep(tier: RedisTier, wanted: Callable[[Key], bool]) -> int:
    """Unlink the records that `wanted` selects and return their number. Concurrent writes may remain. Raises TierError."""
    count = 0
    for node in list(tier.client.node_pool.serving):
        node_sweep = NodeSweep(tier.names, wanted, tier.client.denials.note)
        has_more = True
        while has_more:
            connection = node.connection()
            if connection is None:
                raise TierError("gone", node.name)
            has_more = await node_sweep.step(connection)
        count += node_sweep.count
    return count


async def _has_key(tier: RedisTier, wanted: Callable[[Key], bool]) -> bool:
    """Raises TierError."""
    nodes = list(tier.client.node_pool.serving)
    if not nodes:
        raise TierError("gone")
    for node in nodes:
        scan = NodeSweep(tier.names, wanted, tier.client.denials.note)
        while not scan.is_done:
            connection = node.connection()
            if connection is None:
                raise TierError("gone", node.name)
            if await scan.find(connection):
                return True
    return False


async def _has_old_client(client: Client) -> bool:
    """Ask one primary, since agents connect to all. Returns False if it denies the command. Raises TierError."""
    connection = next(filter(None, (node.connection() for node in client.node_pool.serving)), None)
    if connection is None:
        raise TierError("gone")
    clients = await connection.call("CLIENT", "LIST", timeout_s=STEP_TIMEOUT_S)
    pattern = f" name={OLD_CLIENT_NAME} .* db={client.config.database} "
    return isinstance(clients, bytes) and re.search(pattern.encode(), clients) is not None


async def _or_error[T](work: Awaitable[T]) -> T | TierError:
    try:
        return await work
    except TierError as error:
        return error


def _put_args(record: bytes, ttl_ms: int, token: int, expect: Version | Absent | None, ends_lease: bytes) -> tuple[Argument, ...]:
    if layout.rank(record) is None:
        raise ValueError("not a record")
    expected = b"" if expect is None else b"-" if isinstance(expect, Absent) else _RECORD_HEAD + encode(expect)
    return (record, ttl_ms, _token(token) if token else b"", expected, ends_lease)


async def _all(works: Sequence[Awaitable[None]]) -> None:
    for result in await asyncio.gather(*works, return_exceptions=True):
        if isinstance(result, BaseException):
            raise result


def _stamp(stamp: int) -> bytes:
    return stamp.to_bytes(layout.STAMP_BYTES, "big")


def _purge(entry: bytes) -> Purge:
    stamp, tag = entry[: layout.STAMP_BYTES], entry[layout.STAMP_BYTES :]
    return Purge(tag.decode("utf-8", "replace"), int.from_bytes(stamp, "big"))


def _last_stamp(ms: int) -> int:
    """The highest hybrid clock stamp within that millisecond."""
    return ms << 16 | 0xFFFF


def _token(token: int) -> bytes:
    return token.to_bytes(8, "big")


def _checked(reply: Reply) -> Reply:
    if type(reply) is ReplyError:
        raise TierError("protocol", str(reply).partition(", with args")[0])  # the arguments are user data
    return reply


def _as_bytes(reply: Reply) -> bytes | None:
    reply = _checked(reply)
    if reply is None or isinstance(reply, bytes):
        return reply
    raise TierError("protocol", f"expected bytes, found {type(reply).__name__}")
