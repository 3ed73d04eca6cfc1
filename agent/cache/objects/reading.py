"""Reads objects from the tiers, checks their freshness, stores them in L1 and promotes popular ones from L3 to L2."""

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from agent.cache.objects.codec import Zstd
from agent.cache.objects.core import record as records
from agent.cache.objects.core.affinity import allows_copy
from agent.cache.objects.core.guards import PendingRead, TrackingToken
from agent.cache.objects.core.item import Item
from agent.cache.objects.core.record import Record, RecordError
from agent.cache.objects.core.sketch import Sketch
from agent.cache.objects.core.store import FRESH, GONE, Namespace, ObjectStore
from agent.cache.objects.core.version import Version, covers
from agent.cache.objects.interfaces import L1, L2, L3, MISS, PEER, STALE, ReadResult, ReadTracker
from agent.cache.objects.purges import Purges
from agent.cache.objects.stats import ObjectStats
from agent.cache.redis.interfaces import Found, Key, Leased, Tier, TierError, Wait
from agent.core.clocks.hybrid import physical_ms
from agent.runtime.task_set import TaskSet

SKETCH_WIDTH: Final = 8_192
"""Width of the sketch that counts L3 reads. Counts are halved after ten times this many."""
PROMOTING_MAX: Final = 256
PROMOTE_AFTER: Final = 2
"""Recent L3 reads after which an object is copied to the region's L2."""


class Lease:
    """A request for a fill lease, and its result. `held` means that a tier granted it."""

    __slots__ = ("asked", "behind", "held", "holder", "home", "left_ms", "ms", "seen", "token")

    def __init__(self, token: int, ms: int, seen: Version | None = None) -> None:
        self.token = token
        self.ms = ms
        self.seen = seen
        """The version of the stale record to refresh."""
        self.asked = False
        """Whether the tier that grants leases responded."""
        self.held = False
        self.home = False
        """Whether the key's owner agent granted it instead of a tier."""
        self.left_ms = 0
        """The remaining time of another holder's lease."""
        self.holder = 0
        """That holder's token, if known."""
        self.behind: Version | None = None
        """The version that the loaded value must rank above."""


class Reader:
    """Reads through `tiers`, nearest first.

    `_ask` queries one tier after another until a record is good enough, and checks each against the known invalidations. `_reconcile` then
    compares it with L1, whose copy may be newer or may have been invalidated meanwhile, and caches it if allowed. Copies from L3 to L2 are
    made in the background.
    """

    def __init__(
        self,
        store: ObjectStore,
        stats: ObjectStats,
        codec: Zstd,
        tiers: Callable[[Namespace], Sequence[Tier]],
        region: str,
        wall_s: Callable[[], float],
        purges: Purges,
    ) -> None:
        self.store = store
        self.stats = stats
        self.codec = codec
        self.tiers = tiers
        self.warrants: ReadTracker | None = None
        self.may_be_stale: Callable[[Namespace], bool] = lambda namespace: False
        """Returns whether L2 may have missed other regions' writes, so that L3 must be read too."""
        self.waiting: Callable[[Key], bytes | None] = lambda key: None
        """Returns this agent's queued write for a key, if any."""
        self.on_l3_read: Callable[[Namespace, Key, Record, bool], None] | None = None
        """Gets each L3 hit that this region's L2 may hold, and whether it is already being copied there."""
        self.purges = purges
        self.loop = asyncio.get_running_loop()
        self._region = region
        self._wall_s = wall_s
        self._l3_reads = Sketch(SKETCH_WIDTH)
        self._promoting = TaskSet()

    async def lookup(self, namespace: Namespace, key: bytes, lease: Lease | None = None, least: Version | None = None) -> ReadResult:
        """Query the tiers and return a fresh object, else a `stale` one within its grace period, else a miss.

        With `least`, the search continues until a tier has at least that version.
        """
        name = Key(namespace.name, key)
        tracker = self.warrants if namespace.policy.coherence != "ttl" else None
        mark = tracker.begin(name) if tracker is not None else None
        doubts, asked_at = self.store.doubts, self.loop.time()
        seal = None
        try:
            found, layer, degraded = await self._ask(namespace, name, self.tiers(namespace), lease, least)
            if found is not None and layer == L3 and not found.tombstone:
                self._on_l3_hit(namespace, name, found, lease)
        finally:
            if tracker is not None and mark is not None:
                seal = tracker.end(mark)
        result = self._reconcile(namespace, key, (found, layer), degraded, (doubts, asked_at), mark, seal)
        if lease is None:  # a lease is written to the key
            self._untrack_if_absent(name, layer, seal, result)
        if found is not None and result.record is found:
            self.stats.observe_latency(layer, self.loop.time() - asked_at)
        return result

    def _untrack_if_absent(self, name: Key, layer: str, seal: TrackingToken | None, result: ReadResult) -> None:
        """End the tracking of a key that the nearest tier may lack, unless it guards a copy from L3."""
        guards_copy = result.item is not None and result.item.seal is seal
        if seal is not None and self.warrants is not None and layer != L2 and not guards_copy:
            self.warrants.untrack(name)

    def on_dropped(self, item: Item) -> None:
        """Handle the eviction or expiry of an item."""
        if item.layer == L3 and item.seal is not None and self.warrants is not None:
            self.warrants.untrack(Key(item.namespace.name, item.key))

    def _reconcile(
        self,
        namespace: Namespace,
        key: bytes,
        best: tuple[Record | None, str],
        degraded: str,
        asked: tuple[int, float],
        mark: PendingRead | None,
        seal: TrackingToken | None,
    ) -> ReadResult:
        """Reconcile the tiers' best record with L1, and cache it if allowed.

        `asked` holds the store's `doubts` and the time before the read.
        """
        found, layer = best
        if found is not None and self.store.purged(namespace, found):  # while a farther tier was read
            found = None
        own = namespace.items.get(key)
        if own is not None and (found is None or _supersedes(own.record, found)):
            tiers_have_none = found is None or found.floor  # a floor does not tell that its version is still the newest
            if tiers_have_none and not degraded and self._orphaned(own, asked[1]):
                self.store.remove(own)
                return ReadResult(MISS)
            return self.own(own, not tiers_have_none, degraded)
        if found is None or found.tombstone:
            if own is not None and found is not None:
                self.store.supersede(namespace, key, found.version)  # without an invalidation channel, this reveals deletions
            return ReadResult(MISS, None, None, degraded)
        now_ms = round(self._wall_s() * 1000)
        if now_ms >= found.stale_until_ms:
            return ReadResult(MISS, None, None, degraded)
        doubts, asked_at = asked
        is_in_doubt = doubts != self.store.doubts or asked_at <= namespace.missed_before
        is_outdated = (mark is not None and mark.is_changed) or self.store.replaced(namespace, key, found)
        item: Item | None = Item(namespace, key, found, asked_at, seal, layer)
        if item is None or is_in_doubt or is_outdated or not self.store.put(item):
            item = None
        is_unconfirmed = bool(degraded) and layer != L3 and self.may_be_stale(namespace) and not self._is_recent(found)
        fresh = now_ms < found.fresh_until_ms and not is_unconfirmed
        if not fresh and not found.allows_stale:
            return ReadResult(MISS, None, None, degraded)
        return ReadResult(layer if fresh else STALE, found, item, degraded)

    def _orphaned(self, own: Item, read_at: float) -> bool:
        """Whether the tiers should have had this L1 copy. If they do not, it may have been deleted and its tombstone lost."""
        if not own.namespace.guarded or own.record.tombstone or own.request_started_at > read_at:
            return False
        return self.waiting(Key(own.namespace.name, own.key)) is None

    def own(self, own: Item, newer: bool, degraded: str) -> ReadResult:
        """Decide how to serve an L1 copy that is newer than the tiers' record or missing from them.

        A copy that the tiers lack or cannot confirm may have been superseded, so it is fresh only within the staleness bound.
        """
        state = self.store.state(own, self._wall_s())
        if state == GONE or own.record.tombstone:
            return ReadResult(MISS, None, None, degraded)
        fresh = state == FRESH and ((newer and not degraded) or not own.namespace.guarded or self._is_within_horizon(own))
        if not fresh and not own.record.allows_stale:
            return ReadResult(MISS, None, None, degraded)
        return ReadResult(L1 if fresh else STALE, own.record, own, degraded)

    def _is_within_horizon(self, own: Item) -> bool:
        """Return whether the copy is known to have been current less than `horizon` ago."""
        if self._is_recent(own.record):
            return True
        if self.warrants is None or own.seal is None or self.may_be_stale(own.namespace):
            return False
        confirmed_at = min(self.warrants.confirmed_at(own.seal), own.namespace.purges_read_at)
        return self.loop.time() - confirmed_at <= self.warrants.horizon

    def _is_recent(self, record: Record) -> bool:
        """Return whether the record was written, or its load began, less than `horizon` ago. No invalidation of it can be older."""
        age_s = self._wall_s() - physical_ms(record.version.newest) / 1000.0
        return self.warrants is not None and abs(age_s) <= self.warrants.horizon

    def is_confirmed(self, item: Item) -> bool:
        """Return whether every invalidation of an item in a guarded namespace would have arrived, but for the last `horizon`."""
        warrants, seal = self.warrants, item.seal
        if seal is None or warrants is None or not warrants.trusts(seal):
            return False
        return self.loop.time() - item.namespace.purges_read_at <= self.purges.horizon_s

    def usable(self, item: Item) -> bool:
        """Return whether the item may be served while it is being refreshed."""
        if item.namespace.guarded and not item.record.allows_stale:
            return False
        return not item.record.tombstone and self.store.state(item, self._wall_s()) != GONE

    async def newest(self, namespace: Namespace, name: Key, tiers: Sequence[Tier]) -> tuple[Record | None, str]:
        """Return the newest valid record in these tiers and its layer."""
        best, layer, _ = await self._ask(namespace, name, tiers, None, None)
        return best, layer

    async def _ask(
        self, namespace: Namespace, name: Key, tiers: Sequence[Tier], lease: Lease | None, least: Version | None
    ) -> tuple[Record | None, str, str]:
        """Query tiers until one has a sufficient record. Returns the newest record, its layer and the tiers that failed."""
        best: Record | None = None
        layer = ""
        failed: list[str] = []
        for tier in tiers:
            try:
                grants = lease is not None and not lease.asked and (tier is tiers[0] or tier.name == PEER)
                found = await self._query_one(namespace, tier, name, lease if grants else None)
            except TierError as error:
                failed.append(f"{tier.name} {error.reason}")
                continue
            if found is not None:
                if best is None or _supersedes(found, best):
                    best, layer = found, tier.name
                if self._enough(namespace, tier, best, least):
                    break
            if lease is not None and lease.left_ms:
                break
        return best, layer, ", ".join(failed)

    def _enough(self, namespace: Namespace, tier: Tier, best: Record, least: Version | None) -> bool:
        """Return whether the remaining tiers can be skipped."""
        if best.floor or not as_new(best, least) or (tier.name == L2 and self.may_be_stale(namespace)):
            return False
        return best.tombstone or round(self._wall_s() * 1000) < best.fresh_until_ms

    async def _query_one(self, namespace: Namespace, tier: Tier, name: Key, lease: Lease | None) -> Record | None:
        await self.purges.prepare(namespace, tier)
        if lease is None:
            data = await tier.get(name)
        else:
            result = await tier.get_or_lease(name, lease.token, lease.ms, seen=lease.seen)
            lease.asked = True
            if isinstance(result, Found):
                data = result.record
            else:
                data = result.behind
                if isinstance(result, Leased):
                    lease.held = tier.name != PEER
                    lease.home = tier.name == PEER
                elif isinstance(result, Wait):
                    lease.left_ms, lease.holder = max(result.left_ms, 1), result.holder
        if data is None:
            return None
        try:
            packed = records.decode(data)
        except RecordError:
            self.stats.malformed += 1
            await tier.drop(name)
            return None
        if lease is not None and (lease.behind is None or lease.behind.rank < packed.version.rank):
            lease.behind = packed.version
        try:
            record = records.unpacked(packed, self.codec.decompress)
        except RecordError:  # leave it in the tier: it may exceed only this agent's size limit
            self.stats.malformed += 1
            return None
        return record if await self.is_valid(namespace, tier, name.key, record) else None

    async def is_valid(self, namespace: Namespace, tier: Tier, key: bytes, record: Record) -> bool:
        """Return whether no purge and no known write has invalidated the tier's record. Raises TierError."""
        (is_unpurged,) = await self.purges.valid(namespace, tier, (record,))
        return is_unpurged and not self.store.replaced(namespace, key, record)

    async def lookup_many(self, namespace: Namespace, keys: Sequence[bytes]) -> dict[bytes, ReadResult]:
        """Read several keys, with one query per tier for the keys that nearer tiers did not satisfy."""
        names = {key: Key(namespace.name, key) for key in keys}
        tracker = self.warrants if namespace.policy.coherence != "ttl" else None
        marks = {key: tracker.begin(name) for key, name in names.items()} if tracker is not None else {}
        asked = self.store.doubts, self.loop.time()
        seals: dict[bytes, TrackingToken | None] = {}
        try:
            best, degraded = await self._query_many(namespace, names)
        finally:
            if tracker is not None:
                seals = {key: tracker.end(mark) for key, mark in marks.items()}
        results: dict[bytes, ReadResult] = {}
        for key, name in names.items():
            found, layer = best.get(key, (None, ""))
            results[key] = self._reconcile(namespace, key, (found, layer), degraded, asked, marks.get(key), seals.get(key))
            self._untrack_if_absent(name, layer, seals.get(key), results[key])
        return results

    async def _query_many(self, namespace: Namespace, names: dict[bytes, Key]) -> tuple[dict[bytes, tuple[Record, str]], str]:
        """Return each key's newest record and layer, and the tiers that failed."""
        best: dict[bytes, tuple[Record, str]] = {}
        failed: list[str] = []
        missing = list(names)
        for tier in self.tiers(namespace):
            if not missing:
                break
            try:
                await self.purges.prepare(namespace, tier)
                data = await tier.get_many([names[key] for key in missing])
                found = {key: record for key, each in zip(missing, data, strict=True) if (record := self._decode(each)) is not None}
                unpurged = await self.purges.valid(namespace, tier, list(found.values()))
            except TierError as error:
                failed.append(f"{tier.name} {error.reason}")
                continue
            for (key, record), is_unpurged in zip(found.items(), unpurged, strict=True):
                is_valid = is_unpurged and not self.store.replaced(namespace, key, record)
                if is_valid and (key not in best or _supersedes(record, best[key][0])):
                    best[key] = record, tier.name
            missing = [key for key in missing if key not in best or not self._enough(namespace, tier, best[key][0], None)]
        for key, (record, layer) in best.items():
            if layer == L3 and not record.tombstone:
                self._on_l3_hit(namespace, names[key], record, None)
        return best, ", ".join(failed)

    def _decode(self, data: bytes | None) -> Record | None:
        try:
            return records.unpacked(records.decode(data), self.codec.decompress) if data is not None else None
        except RecordError:
            self.stats.malformed += 1
            return None

    # -- promotion to L2

    def _on_l3_hit(self, namespace: Namespace, name: Key, record: Record, lease: Lease | None) -> None:
        """Copy it to L2 if this agent reads it often enough, or if the caller holds a fill lease there."""
        self._l3_reads.add(hash(name))
        if lease is not None and lease.held:
            is_copied = self._copy(namespace, name, record, lease.token)
        else:
            is_copied = self._l3_reads.estimate(hash(name)) >= PROMOTE_AFTER and self.promote(namespace, name, record)
        if self.on_l3_read is not None and allows_copy(record.affinity, self._region) and self._tier(namespace, L2) is not None:
            self.on_l3_read(namespace, name, record, is_copied)

    def promote(self, namespace: Namespace, name: Key, record: Record) -> bool:
        """Start copying a record of L3 to L2. Returns whether that is possible."""
        is_copied = self._copy(namespace, name, record, 0)
        self.stats.promoted += is_copied
        return is_copied

    async def warm(self, namespace: Namespace, name: Key) -> None:
        """Copy the key's record from L3 to L2. Raises TierError."""
        near = self._tier(namespace, L2)
        far = self._tier(namespace, L3)
        if near is None or far is None or not near.writable:
            return
        record = await self._query_one(namespace, far, name, None)
        if record is not None and not record.tombstone and allows_copy(record.affinity, self._region):
            await self._put(namespace, near, name, record, 0)
            self.stats.promoted += 1

    def _tier(self, namespace: Namespace, layer: str) -> Tier | None:
        return next((tier for tier in self.tiers(namespace) if tier.name == layer), None)

    def demoted(self, item: Item) -> None:
        """Copy an object evicted from L1 to L2 if it came from L3 and was read often."""
        self.on_dropped(item)
        if item.layer == L3 and item.hits >= PROMOTE_AFTER and not item.record.absent and self._wall_s() < item.fresh_until:
            if self._copy(item.namespace, Key(item.namespace.name, item.key), item.record, 0):
                self.stats.demoted += 1

    def _copy(self, namespace: Namespace, name: Key, record: Record, token: int) -> bool:
        if not allows_copy(record.affinity, self._region) and not token:
            return False  # its home region is elsewhere, so it must not be copied to this region's tier
        near = self._tier(namespace, L2)
        if near is None or not near.writable or len(self._promoting) >= PROMOTING_MAX:
            return False
        self._promoting.start(self._put(namespace, near, name, record, token))
        return True

    async def _put(self, namespace: Namespace, tier: Tier, name: Key, record: Record, token: int) -> None:
        left_ms = record.stale_until_ms - round(self._wall_s() * 1000)
        if left_ms <= 0:
            return
        data = records.encode(records.packed(record, namespace.policy.compress_above, self.codec.compress))
        try:
            if not allows_copy(record.affinity, self._region):
                await tier.release(name, token)
            else:
                await tier.put(name, data, left_ms, token=token)
        except TierError:
            pass  # promotion is best effort

    async def close(self) -> None:
        self._promoting.cancel()


def _supersedes(found: Record, best: Record) -> bool:
    """Return whether a record supersedes the one from a nearer tier."""
    return found.version.rank > best.version.rank or (best.floor and covers(found.version, best.version))


def as_new(record: Record | None, seen: Version | None) -> bool:
    """Return whether a record is at least as new as the version that a reader has seen."""
    return seen is None or (record is not None and covers(record.version, seen))
