"""Assigns versions to puts and deletes, and applies them to the tiers and L1 according to the namespace's policy."""

import asyncio
import contextlib
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, NamedTuple

from agent.cache.objects.codec import Zstd
from agent.cache.objects.core import record as records
from agent.cache.objects.core.affinity import allows_copy
from agent.cache.objects.core.item import Item
from agent.cache.objects.core.leases import Leases
from agent.cache.objects.core.policy import LOCAL, typed
from agent.cache.objects.core.record import NEGATIVE, TOMBSTONE, Record, RecordError, tombstone
from agent.cache.objects.core.store import GONE, Namespace, ObjectStore, name_of
from agent.cache.objects.core.version import Version, first, succeed
from agent.cache.objects.interfaces import L1, L2, L3, Refused, VersionOracle, Write, WriteResult, Written
from agent.cache.objects.peers import PeerTier
from agent.cache.objects.put_request import STAMPS_MAX, Expect, PutRequest, WriteProgress
from agent.cache.objects.stats import ObjectStats
from agent.cache.objects.write_behind import WriteBehindQueue
from agent.cache.redis.interfaces import ABSENT, Absent, Key, Mismatch, Older, Tier, TierError
from agent.cache.redis.layout import TOMBSTONE_MS
from agent.core.clocks.hybrid import ClockTooFarAheadError, HybridClock, mark_if_ahead

DIFFERS: Final = "the object does not have the expected version"
Newest = Callable[[Namespace, Key, Sequence[Tier]], Awaitable[tuple[Record | None, str]]]
"""Returns the newest valid record in these tiers and its layer."""


class RecentFill(NamedTuple):
    namespace: Namespace
    key: bytes
    tags: tuple[bytes, ...]
    version: Version
    behind: Version | None
    """The key's newest version that was known when the load began."""
    ended: int
    """The hybrid clock's time when the load ended."""


class Writer:
    """Applies writes. `queues` holds the write-behind queues by tier name. `on_stored` is called with each new record.

    A put takes one of four paths. Without tiers it goes only to L1. With the policy `aside` it becomes a delete, and with `behind` it is
    queued. Otherwise `_put_through` writes to the tiers, and repeats with a higher version if one has a newer record. `_finish` queues the
    write for the tiers that failed, and stores it in L1.
    """

    def __init__(
        self,
        store: ObjectStore,
        stats: ObjectStats,
        codec: Zstd,
        tiers: Callable[[Namespace], Sequence[Tier]],
        queues: dict[str, WriteBehindQueue],
        leases: Leases,
        region: str,
        origin: str,
        wall_s: Callable[[], float],
    ) -> None:
        self.store = store
        self.stats = stats
        self.codec = codec
        self.tiers = tiers
        self.queues = queues
        self.leases = leases
        self.clock = HybridClock()
        self.recent_fills: OrderedDict[bytes, RecentFill] = OrderedDict()
        """By `name_of`, the values that this agent has loaded last, oldest first (`agent.cache.objects.coherence`)."""
        self.on_written: Written | None = None
        self.oracle: VersionOracle | None = None
        self.peers: PeerTier | None = None
        self.on_stored: Callable[[Namespace, bytes, Record], None] = lambda namespace, key, record: None
        self.on_shortened: Callable[[Namespace, bytes, Version], None] = lambda namespace, key, version: None
        self.newest: Newest = _no_record
        self.loop = asyncio.get_running_loop()
        self._region = region
        self._origin = origin
        self._wall_s = wall_s

    def stamp(self, seen: int = 0) -> int:
        """Return a unique, increasing stamp for a write or purge.

        The clock first advances past `seen`, unless that is too far ahead.
        """
        wall_ms = int(self._wall_s() * 1000)
        if seen >= self.clock.last:
            with contextlib.suppress(ClockTooFarAheadError):
                return self.clock.receive(seen, wall_ms)
        return self.clock.tick(wall_ms)

    # -- put

    def is_l1_only(self, namespace: Namespace) -> bool:
        """Return whether a write can complete synchronously with `put_in_l1`."""
        return not self.tiers(namespace) and self.on_written is None

    def put_in_l1(self, namespace: Namespace, key: bytes, put_request: PutRequest) -> WriteResult:
        """Write to L1 only. Raises Refused."""
        if put_request.expect is not None:
            check(put_request.expect, self.alive(namespace, key))
        self.leases.invalidate(name_of(namespace.name, key))
        record = self.record(namespace, put_request, self.version(namespace, key, put_request.tags, self.seen(namespace, key)))
        return self.store_in_l1(namespace, key, record, [], [])

    async def put(self, namespace: Namespace, key: bytes, put_request: PutRequest) -> WriteResult:
        """Write a value that was not loaded under a lease. Raises Refused."""
        tiers = self.targets(namespace, affinity_of(namespace, put_request))
        if namespace.policy.write == "aside" and put_request.expect is None:
            return await self.delete(namespace, key)
        if not tiers:
            outcome = self.put_in_l1(namespace, key, put_request)
            await self.notify_written(Write(namespace.name, key, outcome.version, put_request.affinity or ""))
            return outcome
        seen = await self.above(namespace, key, self.seen(namespace, key))
        linearizable = namespace.policy.coherence == "linearizable"
        if namespace.policy.write == "behind" and put_request.expect is None and not linearizable:
            record = self.record(namespace, put_request, self.version(namespace, key, put_request.tags, seen))
            return await self._put_behind(namespace, key, record, tiers)
        return await self._put_through(namespace, key, put_request, tiers, seen)

    async def _put_through(
        self, namespace: Namespace, key: bytes, put_request: PutRequest, tiers: Sequence[Tier], seen: Version | None
    ) -> WriteResult:
        """The farthest tier, which all writers share, decides a conditional put before the nearer one gets it."""
        name = Key(namespace.name, key)
        first_tiers, later_tiers = (tiers, ()) if put_request.expect is None else (tiers[-1:], tiers[:-1])
        expect = await self._expected(namespace, name, tiers, put_request)
        for _ in range(STAMPS_MAX):
            record = self.record(namespace, put_request, self.version(namespace, key, put_request.tags, seen))
            writes = WriteProgress(name, self.encoded(namespace, record), self.left_ms(record))
            try:
                newer = await self._round(writes, first_tiers, expect)
            except Refused as refused:
                current = refused.current
                if current is None or current.version not in put_request.tried:
                    if refused.code == "compare_failed" and expect is put_request.expect:
                        expect = await self._resolve_mismatch(namespace, name, tiers, expect, current, seen)
                        continue
                    put_request.tried.append(record.version)
                    raise
                record, newer = current, None
                writes = WriteProgress(name, self.encoded(namespace, record), self.left_ms(record))
                writes.stored.append(tiers[-1].name)
            if newer is None and later_tiers:
                expect = record.version  # which a retry with a higher version must replace
                newer = await self._round(writes, later_tiers, None)
                writes.stored.sort()
            if newer is None:
                break
            seen = newer
            self.stats.superseded += 1
        self.leases.invalidate(name_of(namespace.name, key))
        await self.evict_other_copies(namespace, name, record.version, tiers)
        return await self._finish(namespace, writes, record)

    async def evict_other_copies(self, namespace: Namespace, name: Key, version: Version, targets: Sequence[Tier]) -> None:
        """Remove older versions from the tiers that this version's affinity leaves out."""
        for tier in self._left_out(namespace, name.key, targets):
            await self.queues[tier.name].invalidate_now(name, version)

    def _left_out(self, namespace: Namespace, key: bytes, targets: Sequence[Tier]) -> list[Tier]:
        """A local object's name stays out of L3, unless its previous version is known to be there."""
        previous = self._known(namespace, key)
        was_shared = previous is not None and not previous.tombstone and previous.affinity != LOCAL
        return [tier for tier in self.tiers(namespace) if tier not in targets and (tier.name == L2 or was_shared)]

    async def _expected(self, namespace: Namespace, name: Key, tiers: Sequence[Tier], put_request: PutRequest) -> Expect:
        """Prepare a compare-and-set in the farthest tier. Raises Refused.

        Queued writes are flushed first, and a record that has reached only the nearer tier counts too.
        """
        expect = put_request.expect
        if expect is None:
            return None
        try:
            await self.queues[tiers[-1].name].write_now(name)
        except TierError as error:
            raise Refused("tier_unavailable", _unavailable(tiers[-1], error)) from None
        if len(tiers) > 1:
            current, layer = await self.newest(namespace, name, tiers[:-1])
            if current is not None and current.version not in put_request.tried and _contradicts(current, expect):
                raise self._mismatch(namespace, name.key, current, layer)
        return expect

    async def _resolve_mismatch(
        self, namespace: Namespace, name: Key, tiers: Sequence[Tier], expect: Expect, current: Record | None, seen: Version | None
    ) -> Expect:
        """After a mismatch in the farthest tier, return the expectation to retry with. Raises Refused for a real conflict.

        The mismatch is spurious if that tier has a negative or purged record, or lacks the expected one that the nearer tier has.
        """
        newest, layer = await self.newest(namespace, name, tiers[-1:])
        is_live = newest is not None and not newest.absent
        if isinstance(expect, Absent):
            if not is_live and current is not None:
                return current.version
        elif expect is not None and len(tiers) > 1 and (current is None or current.version.rank < expect.rank):
            newest, layer = await self.newest(namespace, name, tiers[:-1])
            is_expected = newest is not None and not newest.absent and newest.version == expect
            if is_expected and (seen is None or seen.rank <= expect.rank):
                return ABSENT if current is None or current.tombstone else current.version
        raise self._mismatch(namespace, name.key, newest, layer)

    def _mismatch(self, namespace: Namespace, key: bytes, current: Record | None, layer: str) -> Refused:
        """Return a failed comparison's error. L1 is corrected, or a client that rereads and retries would never make progress."""
        live = current if current is not None and not current.absent else None
        if live is None:
            self.store.invalidate(namespace, key)
        self.keep_newer(namespace, key, live, layer)
        return Refused("compare_failed", DIFFERS, live)

    async def _finish(self, namespace: Namespace, writes: WriteProgress, record: Record) -> WriteResult:
        """Queue the write for the tiers that failed, and complete it."""
        require_tiers(namespace, writes)
        for tier, _ in writes.failed:
            self.stats.writes_degraded += 1
            queue = self.queues[tier.name]
            if not queue.add(writes.name, writes.data, writes.ttl_ms, record.tombstone):
                self.stats.writes_lost += 1
                queue.invalidate(writes.name, record.version)
        outcome = self.store_in_l1(namespace, writes.name.key, record, writes.stored, failure_reasons(writes))
        write = Write(*writes.name, record.version, record.affinity, is_degraded=bool(writes.failed), is_delete=record.tombstone)
        unpublished = await self.notify_written(write)
        if unpublished and not outcome.degraded:
            outcome.degraded = f"{L3} {unpublished}"
        return outcome

    async def _round(self, writes: WriteProgress, tiers: Sequence[Tier], expect: Expect) -> Version | None:
        """Write to these tiers. If one has a newer record, return the version that the retry must rank above."""
        puts = [tier.put(writes.name, writes.data, writes.ttl_ms, expect=expect) for tier in tiers]
        newer: Version | None = None
        for tier, result in zip(tiers, await asyncio.gather(*puts, return_exceptions=True), strict=True):
            if isinstance(result, Mismatch):
                raise Refused("compare_failed", DIFFERS, self.decoded(result.record))
            if isinstance(result, TierError) and expect is not None:
                raise Refused("tier_unavailable", _unavailable(tier, result))
            newer = self.newest_version(newer, self._record_result(writes, tier, result))
        return newer

    def newest_version(self, newest: Version | None, data: bytes | None) -> Version | None:
        """The higher of a version and that of a record."""
        try:
            found = records.version_of(data) if data is not None else None
        except RecordError:
            self.stats.malformed += 1
            return newest
        return found if found is not None and (newest is None or found.rank > newest.rank) else newest

    def _record_result(self, writes: WriteProgress, tier: Tier, result: object) -> bytes | None:
        """Record a tier's result, and return the newer record that it holds, if any."""
        if isinstance(result, TierError):
            writes.failed.append((tier, result))
        elif isinstance(result, BaseException):
            raise result
        elif isinstance(result, Older):
            return result.record
        else:
            writes.stored.append(tier.name)
            self.queues[tier.name].on_written(writes.name, writes.data)
        return None

    async def _put_behind(self, namespace: Namespace, key: bytes, record: Record, tiers: Sequence[Tier]) -> WriteResult:
        name, data, ttl_ms = Key(namespace.name, key), self.encoded(namespace, record), self.left_ms(record)
        degraded: list[str] = []
        self.leases.invalidate(name_of(namespace.name, key))
        for tier in self._left_out(namespace, key, tiers):
            self.queues[tier.name].invalidate(name, record.version)
        for tier in tiers:
            queue = self.queues[tier.name]
            if queue.add(name, data, ttl_ms, tombstone=False):
                continue
            try:  # the queue is full, so write through
                await queue.write_unqueued(name, data, ttl_ms)
            except TierError as error:
                self.stats.writes_lost += 1
                queue.invalidate(name, record.version)
                degraded.append(f"{tier.name} {error.reason}")
        return self.store_in_l1(namespace, key, record, [], degraded)

    # -- delete

    async def delete(self, namespace: Namespace, key: bytes) -> WriteResult:
        """Write a tombstone to every layer. Raises Refused."""
        seen = await self.above(namespace, key, self.seen(namespace, key))
        tiers = self.tiers(namespace)
        for _ in range(STAMPS_MAX):
            record = tombstone(self.version(namespace, key, (), seen), round(self._wall_s() * 1000), TOMBSTONE_MS)
            writes = WriteProgress(Key(namespace.name, key), records.encode(record), TOMBSTONE_MS)
            newer: Version | None = None
            deletes = [tier.delete(writes.name, writes.data, writes.ttl_ms) for tier in tiers]
            for tier, result in zip(tiers, await asyncio.gather(*deletes, return_exceptions=True), strict=True):
                newer = self.newest_version(newer, self._record_result(writes, tier, result))
            if newer is None:
                break
            seen = newer
            self.stats.superseded += 1
        self.leases.invalidate(name_of(namespace.name, key))
        return await self._finish(namespace, writes, record)

    # -- shared helpers

    def targets(self, namespace: Namespace, home_region: str) -> Sequence[Tier]:
        """Return the tiers that store an object with this affinity."""
        tiers = self.tiers(namespace)
        if home_region == LOCAL:  # even if a region is named "local", which is the default name
            return [tier for tier in tiers if tier.name != L3]
        if allows_copy(home_region, self._region):
            return tiers
        return [tier for tier in tiers if tier.name != L2] if any(tier.name == L3 for tier in tiers) else tiers

    def record(self, namespace: Namespace, put_request: PutRequest, version: Version) -> Record:
        policy = typed(namespace.policy, put_request.data_type) if put_request.data_type else namespace.policy
        namespace.newest_own = max(namespace.newest_own, version.newest)
        now_ms = int(self._wall_s() * 1000)  # rounding up would briefly keep a zero TTL fresh
        default_s = policy.negative_s if put_request.flags & NEGATIVE else policy.ttl_s
        fresh_ms = now_ms + round((default_s if put_request.ttl_s is None else put_request.ttl_s) * 1000)
        grace_s = 0.0 if put_request.flags & NEGATIVE else policy.stale_s
        stale_ms = fresh_ms + round((grace_s if put_request.stale_s is None else put_request.stale_s) * 1000)
        return Record(
            version,
            put_request.payload,
            now_ms,
            fresh_ms,
            stale_ms,
            put_request.flags,
            put_request.tags,
            policy.data_type,
            affinity_of(namespace, put_request),
            put_request.cost_ms,
        )

    def version(self, namespace: Namespace, key: bytes, tags: tuple[bytes, ...], seen: Version | None) -> Version:
        """Return a version above the key's known writes and its tags' purges, regardless of the local clock."""
        invalidated = self.store.last_invalidation(namespace, key, tags)
        stamp = max(self.stamp(max(invalidated, seen.newest if seen is not None else 0)), invalidated + 1)
        if seen is not None:
            stamp = max(stamp, seen.newest + 1)
        return self.version_after(seen, mark_if_ahead(stamp, int(self._wall_s() * 1000)))

    def version_after(self, seen: Version | None, stamp: int) -> Version:
        return first(self._region, stamp, self._origin) if seen is None else succeed(seen, self._region, stamp, self._origin)

    def _known(self, namespace: Namespace, key: bytes) -> Record | None:
        item = namespace.items.get(key)
        return item.record if item is not None else None

    def alive(self, namespace: Namespace, key: bytes) -> Record | None:
        """Return L1's record of the key, unless it has expired."""
        item = namespace.items.get(key)
        return item.record if item is not None and self.store.state(item, self._wall_s()) != GONE else None

    def seen(self, namespace: Namespace, key: bytes) -> Version | None:
        """Return the key's newest locally known version, which a write must rank above."""
        current = self._known(namespace, key)
        return current.version if current is not None else None

    async def above(self, namespace: Namespace, key: bytes, seen: Version | None) -> Version | None:
        """Return the version that a write must rank above, including the floor of a linearizable key. Raises Refused."""
        if self.oracle is None or namespace.policy.coherence != "linearizable":
            return seen
        floor = await self.oracle.floor(namespace.name, key)
        return floor if floor is not None and (seen is None or floor.rank > seen.rank) else seen

    def encoded(self, namespace: Namespace, record: Record) -> bytes:
        return records.encode(records.packed(record, namespace.policy.compress_above, self.codec.compress))

    def left_ms(self, record: Record) -> int:
        return max(record.stale_until_ms - round(self._wall_s() * 1000), 1)

    def decoded(self, data: bytes | None) -> Record | None:
        try:
            return records.unpacked(records.decode(data), self.codec.decompress) if data is not None else None
        except RecordError:
            self.stats.malformed += 1
            return None

    def keep_newer(self, namespace: Namespace, key: bytes, record: Record | None, layer: str) -> None:
        if record is not None and not record.absent and not self.store.purged(namespace, record):
            self.store.put(Item(namespace, key, record, self.loop.time(), None, layer))

    def report_if_shortened(self, namespace: Namespace, key: bytes, record: Record) -> None:
        """Call `on_shortened` if the record expires before the value that it is about to replace in L1."""
        old = self._known(namespace, key)
        if old is None or old.tombstone or record.tombstone:
            return
        if old.version.rank < record.version.rank and old.stale_until_ms > record.stale_until_ms:
            self.on_shortened(namespace, key, record.version)

    def store_in_l1(self, namespace: Namespace, key: bytes, record: Record, stored: list[str], degraded: list[str]) -> WriteResult:
        """Store the record in L1 and wake its waiters."""
        item = Item(namespace, key, record, self.loop.time())
        if record.flags & TOMBSTONE:
            item.fresh_until = 0.0  # it blocks older values, but reads must check the tiers for newer ones
        self.report_if_shortened(namespace, key, record)
        kept = self.store.put(item)
        self.on_stored(namespace, key, record)
        if self.peers is not None:
            if not self.tiers(namespace):
                self.store.note_write(namespace, key, record.version)
            self.peers.wrote(namespace, key, record, bool(self.tiers(namespace)))
        layers = (L1, *stored) if kept and not record.tombstone else tuple(stored)
        return WriteResult(record.version, layers, ", ".join(degraded))

    async def notify_written(self, write: Write) -> str:
        """Announce a write, and return the reason if other regions could not be notified yet."""
        waiting = self.on_written(write) if self.on_written is not None else None
        return await waiting if waiting is not None else ""


def check(expect: Expect, current: Record | None) -> None:
    """Raise Refused if the current record does not match the expectation."""
    live = current if current is not None and not current.absent else None
    if (live is not None) if isinstance(expect, Absent) else (live is None or live.version != expect):
        raise Refused("compare_failed", DIFFERS, live)


def _contradicts(near: Record, expect: Version | Absent) -> bool:
    """Return whether the nearer tier's record fails a condition, even if the farther tier lacks it."""
    if isinstance(expect, Absent):
        return not near.absent
    return not near.floor and near.version.rank > expect.rank


def _unavailable(tier: Tier, error: TierError) -> str:
    return f"{tier.name} does not respond ({error.reason}), so the write's outcome is unknown: read the object, or try again"


def affinity_of(namespace: Namespace, put_request: PutRequest) -> str:
    if put_request.affinity is not None:
        return put_request.affinity
    return typed(namespace.policy, put_request.data_type).affinity if put_request.data_type else namespace.policy.affinity


def require_tiers(namespace: Namespace, writes: WriteProgress) -> None:
    """Raise Refused if a tier has failed a linearizable write."""
    if writes.failed and namespace.policy.coherence == "linearizable":
        raise Refused("tier_unavailable", _unavailable(*writes.failed[0]))


def failure_reasons(writes: WriteProgress) -> list[str]:
    return [f"{tier.name} {error.reason}" for tier, error in writes.failed]


async def _no_record(namespace: Namespace, name: Key, tiers: Sequence[Tier]) -> tuple[Record | None, str]:
    return None, ""
