"""One agent's object cache: combines the L1 store, reader, writer and fill leases."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from time import time
from typing import TYPE_CHECKING, Final

from agent.cache.objects.codec import Zstd
from agent.cache.objects.conditional_puts import ConditionalPuts
from agent.cache.objects.core import record as records
from agent.cache.objects.core.config import NamespaceConfig, ObjectsConfig
from agent.cache.objects.core.item import Item
from agent.cache.objects.core.leases import Leases
from agent.cache.objects.core.policy import resolve
from agent.cache.objects.core.store import FRESH, QUALIFIER, Namespace, ObjectStore, name_of
from agent.cache.objects.core.version import Version, covers
from agent.cache.objects.filling import Filler, FillRequest
from agent.cache.objects.interfaces import (
    L1,
    MISS,
    Observer,
    Purged,
    ReadResult,
    ReadTracker,
    Refused,
    VersionOracle,
    Write,
    WriteResult,
    Written,
)
from agent.cache.objects.linearizable import LinearizableReads
from agent.cache.objects.peers import PeerTier
from agent.cache.objects.purges import Purges
from agent.cache.objects.put_request import PutRequest
from agent.cache.objects.reading import Reader, as_new
from agent.cache.objects.responses import HotListing, Objects, TierQueue
from agent.cache.objects.stats import ObjectStats
from agent.cache.objects.tier_selector import TierSelector
from agent.cache.objects.write_behind import WriteBehindQueue
from agent.cache.objects.writing import Writer
from agent.cache.redis.interfaces import Key, Purge, Tier
from agent.cache.redis.layout import TOMBSTONE_MS
from agent.core.clocks.hybrid import mark_if_ahead, physical_ms
from agent.runtime.shielding import shielded
from agent.runtime.task_set import TaskSet
from agent.runtime.ticks import until_tick

if TYPE_CHECKING:
    from agent.cache.objects.prefetch import ObjectPrefetcher

OTHER: Final = "other"
"""The metric label of unconfigured namespaces."""
SWEEP_S: Final = 0.1
SWEEP_BUDGET: Final = 100
UNCONFIGURED_NAMESPACES_MAX: Final = 256
FILL_LEASE_S: Final = 10.0
"""The default duration of a fill lease. When it expires, another caller loads the object."""
FILL_WAIT_S: Final = 5.0
"""The default time to wait for another caller's load."""


class ObjectService:
    """The object cache. `tiers` is ordered nearest first. All methods run on the event loop.

    A read first tries `peek`, which uses only L1. On a miss, concurrent reads of a key share one `flight` through the `Reader`. The
    `Filler` grants leases to load a missing value and stores it, and the `Writer` handles puts and deletes, after
    `ConditionalPuts` if they have a condition. Linearizable namespaces are read through `LinearizableReads`.
    `Purges` follows the tiers' logs, and `Coherence` installs the other invalidation hooks.
    """

    def __init__(
        self,
        config: ObjectsConfig,
        tiers: Sequence[Tier],
        region: str,
        origin: str,
        wall_s: Callable[[], float] = time,
        kubernetes_namespace: str = "",
    ) -> None:
        self.config = config
        self.kubernetes_namespace = kubernetes_namespace
        self.all_tiers = list(tiers)
        self.tier_selector = TierSelector(self.all_tiers)
        self.stores, self.tiers = self.tier_selector.stores, self.tier_selector.tiers
        self.wall_s = wall_s
        self._region = region
        self.loop = asyncio.get_running_loop()
        self.stats = ObjectStats()
        self.store = ObjectStore(config.size, config.policy)
        self.leases = Leases()
        codec = self.codec = Zstd(config.value_bytes_max)
        self.purges = Purges(self.store, tiers, self.stores, config.coherence.horizon, wall_s)
        self.queues = {
            tier.name: WriteBehindQueue(
                tier,
                self.stats,
                config.behind_delay,
                config.behind_bytes_max,
                self._flushed,
                self._on_superseded,
                partial(self._purge_tier, tier.name),
                TOMBSTONE_MS,
            )
            for tier in tiers
        }
        self.reader = Reader(self.store, self.stats, codec, self.tiers, region, wall_s, self.purges)
        self.writer = Writer(self.store, self.stats, codec, self.stores, self.queues, self.leases, region, origin, wall_s)
        self.filler = Filler(self.reader, self.writer, self._peek, self.flight)
        self.writer.on_stored = self.filler.on_stored
        self.conditional_puts = ConditionalPuts(self.writer, region, wall_s)
        self._linearizable = LinearizableReads(self.store, self.flight, wall_s)
        self.writer.newest = self.reader.newest
        self.reader.waiting = self._waiting
        self.store.on_evicted = self.reader.demoted
        self.store.on_expired = self.reader.on_dropped
        self.on_purged: Purged | None = None
        self.observers: list[Observer] = []
        self.ahead: ObjectPrefetcher | None = None
        self.hot: Callable[[int], HotListing] | None = None
        """Lists the fleet's most requested objects, up to a limit (see `agent.cache.objects.hot`)."""
        self.endings: list[Callable[[], Awaitable[None]]] = []
        """Shutdown callbacks registered by the service's components."""
        self._flights: dict[tuple[str, bytes], asyncio.Future[ReadResult | None]] = {}
        self._publishing = TaskSet()
        self._unnamed = 0
        self._sampled = 0
        self._sweeping: asyncio.TimerHandle | None = None
        self._polling: asyncio.TimerHandle | None = None
        for name, space in config.namespaces.items():
            self._create(name, space, name)

    # -- namespaces

    def open(self, name: str) -> Namespace:
        """The namespace of that name. Raises Refused."""
        namespace = self.store.namespaces.get(name)
        if namespace is not None:
            return namespace
        if QUALIFIER in name:
            plain = self.open(name.partition(QUALIFIER)[0])
            return self.store.namespaces.get(name) or self._create_qualified(name, plain)
        if self.config.strict:
            raise Refused("unknown_namespace", f"{name!r} is not among objects.namespaces, and objects.strict is set")
        if self._unnamed >= UNCONFIGURED_NAMESPACES_MAX:
            raise Refused("full", f"{self._unnamed} namespaces that are not configured are in use: add some to objects.namespaces")
        self._unnamed += 1
        return self._create(name, self.config.default, OTHER)

    def _create(self, name: str, config: NamespaceConfig, label: str) -> Namespace:
        namespace = self.store.open(name, resolve(config), label)
        self._guard(namespace)
        if config.isolated and self.kubernetes_namespace:
            namespace.qualified = self._create_qualified(name + QUALIFIER + self.kubernetes_namespace, namespace)
            namespace.qualified.plain = namespace
        return namespace

    def _create_qualified(self, name: str, plain: Namespace) -> Namespace:
        namespace = self.store.open_qualified(name, plain)
        self._guard(namespace)
        return namespace

    @property
    def peers(self) -> PeerTier | None:
        """The peer tier, if enabled."""
        return self.tier_selector.peers

    @peers.setter
    def peers(self, peers: PeerTier | None) -> None:
        self.writer.peers = peers
        self.tier_selector.have(peers)

    @property
    def on_written(self) -> Written | None:
        return self.writer.on_written

    @on_written.setter
    def on_written(self, callback: Written | None) -> None:
        self.writer.on_written = callback

    @property
    def version_oracle(self) -> VersionOracle | None:
        return self.writer.oracle

    @version_oracle.setter
    def version_oracle(self, oracle: VersionOracle | None) -> None:
        self.writer.oracle = oracle

    @property
    def warrants(self) -> ReadTracker | None:
        return self.reader.warrants

    @warrants.setter
    def warrants(self, warrants: ReadTracker | None) -> None:
        self.reader.warrants = warrants
        for namespace in self.store.namespaces.values():
            self._guard(namespace)

    def _waiting(self, key: Key) -> bytes | None:
        return next((data for queue in self.queues.values() if (data := queue.peek(key)) is not None), None)

    def _guard(self, namespace: Namespace) -> None:
        namespace.guarded = self.reader.warrants is not None and namespace.policy.coherence != "ttl" and bool(self.stores(namespace))

    # -- reads

    def peek(self, namespace: Namespace, key: bytes, seen: Version | None = None, *, peer: bool = False) -> Item | None:
        """Return a fresh, possibly negative, item if L1 alone can serve the read.

        The hit is counted unless it is for a `peer`, which counts its own reads.
        """
        item = namespace.items.get(key)
        if item is None or self.store.state(item, self.wall_s()) != FRESH:
            return None
        if namespace.guarded and not self.reader.is_confirmed(item):
            return None
        if self.version_oracle is not None and namespace.policy.coherence == "linearizable":
            return None
        if seen is not None and not covers(item.record.version, seen):
            return None
        self.store.on_hit(item)
        if not peer:
            self.count(namespace, key, L1, item.record)
        return item

    def _peek(self, namespace: Namespace, key: bytes, seen: Version | None) -> ReadResult | None:
        item = self.peek(namespace, key, seen)
        return ReadResult(L1, item.record, item) if item is not None else None

    async def get(self, namespace: Namespace, key: bytes, seen: Version | None = None) -> ReadResult:
        """Read an object from any layer, treating versions older than `seen` as a miss. Raises Refused."""
        result = await self.read(namespace, key, seen)
        self.count(namespace, key, result.layer, result.record)
        return result

    async def read(self, namespace: Namespace, key: bytes, seen: Version | None = None) -> ReadResult:
        """Like `get`, but not counted."""
        if self.version_oracle is not None and namespace.policy.coherence == "linearizable":
            return await self._linearizable.read(namespace, key, self.version_oracle)
        item = self.peek(namespace, key, seen, peer=True)
        if item is not None:
            return ReadResult(L1, item.record, item)
        result = await self.flight(namespace, key, seen)
        return result if as_new(result.record, seen) else ReadResult(MISS, None, None, result.degraded)

    def get_here(self, namespace: Namespace, key: bytes, seen: Version | None = None) -> ReadResult:
        """Like `get` without tiers or peers: return a stale item or a miss."""
        item = namespace.items.get(key)
        result = ReadResult(MISS)
        if item is not None and self.reader.usable(item) and as_new(item.record, seen):
            result = self.reader.own(item, newer=False, degraded="")
        self.count(namespace, key, result.layer, result.record)
        return result

    async def flight(self, namespace: Namespace, key: bytes, seen: Version | None) -> ReadResult:
        """Query the tiers, coalescing concurrent reads of a key unless a caller needs a newer version."""
        name = (namespace.name, key)
        while (in_flight := self._flights.get(name)) is not None:
            self.stats.joined += 1
            shared = await shielded(in_flight)
            if shared is not None:
                if as_new(shared.record, seen):
                    return shared
                break
        future: asyncio.Future[ReadResult | None] = self.loop.create_future()
        self._flights[name] = future
        result: ReadResult | None = None
        try:
            result = await self.reader.lookup(namespace, key, None, seen)
            return result
        finally:
            if self._flights.get(name) is future:
                del self._flights[name]
            if not future.done():
                future.set_result(result)  # None after a failure or cancellation, so that waiters retry

    async def get_many(self, namespace: Namespace, keys: Sequence[bytes]) -> dict[bytes, ReadResult]:
        """Read several objects, with one query per tier for the missing keys. Raises Refused."""
        if self.version_oracle is not None and namespace.policy.coherence == "linearizable":
            return dict(zip(keys, await asyncio.gather(*(self.get(namespace, key) for key in keys)), strict=True))
        found: dict[bytes, ReadResult] = {}
        missing = []
        for key in keys:
            item = self.peek(namespace, key)
            if item is not None:
                found[key] = ReadResult(L1, item.record, item)
            else:
                missing.append(key)
        if missing:
            for key, result in (await self.reader.lookup_many(namespace, missing)).items():
                self.count(namespace, key, result.layer, result.record)
                found[key] = result
        return found

    async def get_or_lease(
        self,
        namespace: Namespace,
        key: bytes,
        lease_s: float | None = None,
        wait_s: float | None = None,
        *,
        refresh: bool = False,
        fresh: bool = False,
        seen: Version | None = None,
    ) -> ReadResult:
        """See `Filler.get_or_lease`. Durations are seconds, or None for the configured default."""
        lease_s = FILL_LEASE_S if lease_s is None else lease_s
        wait_s = FILL_WAIT_S if wait_s is None else wait_s
        result = await self.filler.get_or_lease(namespace, key, FillRequest(lease_s, wait_s, refresh, fresh, seen))
        if result.record is not None and self.version_oracle is not None and namespace.policy.coherence == "linearizable":
            current = await self._linearizable.read(namespace, key, self.version_oracle)
            result.layer, result.record, result.item, result.degraded = current.layer, current.record, current.item, current.degraded
        if result.layer != L1:
            self.count(namespace, key, result.layer, result.record)
        return result

    async def release(self, namespace: Namespace, key: bytes, token: int, *, has_loaded: bool = True) -> bool:
        """See `Filler.release`."""
        return await self.filler.release(namespace, key, token, has_loaded=has_loaded)

    def count(self, namespace: Namespace, key: bytes, layer: str, record: records.Record | None) -> None:
        stats = self.stats.space(namespace.label, namespace.policy.data_type)
        size = 0
        cost = 0
        if record is not None:
            size, cost = len(record.payload), record.cost_ms
            stats.negative += record.absent
        stats.read(layer, size)
        for observer in self.observers:
            observer(namespace.name, key, layer, size, cost)

    # -- writes

    async def put(self, namespace: Namespace, key: bytes, put_request: PutRequest) -> WriteResult:
        """Raises Refused."""
        if put_request.expect is not None:
            outcome = await self.conditional_puts.put(namespace, key, put_request)
        elif put_request.token:
            outcome = await self.filler.put(namespace, key, put_request)
        else:
            outcome = await self.writer.put(namespace, key, put_request)
        self._wrote(namespace, put_request)
        return outcome

    async def put_many(self, namespace: Namespace, puts: list[tuple[bytes, PutRequest]]) -> Sequence[WriteResult | BaseException]:
        """Each put's result or error. They have no conditions and no fill tokens."""
        if namespace.policy.write == "aside" or not self.writer.is_l1_only(namespace):
            return await asyncio.gather(*[self.put(namespace, key, put_request) for key, put_request in puts], return_exceptions=True)
        return [self._put_in_l1(namespace, key, put_request) for key, put_request in puts]

    def put_now(self, namespace: Namespace, key: bytes, put_request: PutRequest) -> WriteResult | None:
        """A synchronous `put`. Returns None if the write needs to wait. Raises Refused."""
        is_plain = not put_request.token and put_request.expect is None
        if not is_plain or namespace.policy.write == "aside" or not self.writer.is_l1_only(namespace):
            return None
        return self._put_in_l1(namespace, key, put_request)

    def _put_in_l1(self, namespace: Namespace, key: bytes, put_request: PutRequest) -> WriteResult:
        outcome = self.writer.put_in_l1(namespace, key, put_request)
        self._wrote(namespace, put_request)
        return outcome

    def _wrote(self, namespace: Namespace, put_request: PutRequest) -> None:
        stats = self.stats.space(namespace.label, namespace.policy.data_type)
        stats.writes += 1
        stats.write_bytes += len(put_request.payload)

    async def delete(self, namespace: Namespace, key: bytes) -> WriteResult:
        """Raises Refused."""
        outcome = await self.writer.delete(namespace, key)
        self.stats.space(namespace.label, namespace.policy.data_type).deletes += 1
        return outcome

    async def purge(self, namespace: Namespace, tag: bytes = b"") -> tuple[int, str]:
        """Purge a tag, or the namespace if `tag` is empty, in every layer. Returns the local count and the tiers that failed."""
        newest = await self.purges.newest_stamp(namespace)
        stamp = mark_if_ahead(max(self.writer.stamp(newest), newest), int(self.wall_s() * 1000))
        count = self.store.purge(namespace, tag, stamp)
        failed = await self.purges.send(namespace, Purge(tag.decode("latin-1"), stamp))
        if self.on_purged is not None:
            waiting = self.on_purged(namespace.name, tag.decode("latin-1"), stamp, bool(failed))
            if waiting is not None:
                await waiting
        return count, ", ".join(failed)

    def _purge_tier(self, tier: str, namespace_name: str, stamp: int) -> None:
        """Purge a namespace in place of more invalidations than the tier's queue holds."""
        self.purges.writers[tier].add(namespace_name, Purge("", stamp))
        if (namespace := self.store.namespaces.get(namespace_name)) is not None:
            self.store.purge(namespace, b"", stamp)

    # -- remote events

    def announced(self, namespace_name: str, *, is_for_tiers: bool) -> Namespace | None:
        """Return the namespace of an invalidation. It is opened if a peer or a tier may offer an older value later."""
        if self.peers is not None or (is_for_tiers and self.all_tiers):
            with contextlib.suppress(Refused):
                return self.open(namespace_name)
        return self.store.namespaces.get(namespace_name)

    def is_own_region(self, version: Version) -> bool:
        """Return whether the write was made in this region."""
        return version.stamp(self._region) == version.newest

    def on_remote_write(self, namespace: Namespace, key: bytes, version: Version, *, is_for_tiers: bool = False) -> None:
        """Invalidate the key's older copy and its load in progress."""
        self.leases.note_write(name_of(namespace.name, key), version)
        namespace.newest = max(namespace.newest, version.newest)
        # Another region's object of the same name may be a local one, which replaces nothing in this region's tiers.
        if is_for_tiers or not self.stores(namespace) or self.is_own_region(version):
            self.store.note_write(namespace, key, version)
        self.invalidate(namespace.name, key, version)
        if namespace.plain is not None and key in namespace.plain.items:  # the writer may not have found this copy
            self.store.supersede(namespace.plain, key, version)

    def invalidate(self, namespace_name: str, key: bytes, version: Version | None = None) -> bool:
        """Drop the local copy if it is older than a remote write's `version`, or unconditionally if that is None."""
        namespace = self.store.namespaces.get(namespace_name)
        if namespace is None:
            return False
        gone = self.store.invalidate(namespace, key, version)
        self.filler.wake(namespace, key)
        return gone

    def held(self, namespace_name: str, key: bytes) -> bytes | None:
        """Return the encoded record for a peer if L1 may serve it. The peer checks linearizable version floors itself."""
        namespace = self.store.namespaces.get(namespace_name)
        if namespace is None:
            return None
        peer_validates = namespace.policy.coherence == "linearizable" and not namespace.guarded
        item = namespace.items.get(key) if peer_validates else self.peek(namespace, key, peer=True)
        return records.encode(item.record) if item is not None else None

    def _flushed(self, key: Key, data: bytes) -> None:
        """Announce a write for which no request of this agent waits."""
        if self.writer.on_written is not None and key.namespace in self.store.namespaces:
            record = records.decode(data)
            waiting = self.writer.on_written(Write(*key, record.version, record.affinity))
            if waiting is not None:
                self._publishing.add(asyncio.ensure_future(waiting))

    def _on_superseded(self, key: Key, data: bytes, newer: bytes) -> None:
        """Handle a queued write that another agent's write outranks.

        A stamp from the future shows that the clocks differ, so either write may be the later one. Neither value is served then.
        """
        self.stats.superseded += 1
        try:
            version = records.version_of(newer)
        except records.RecordError:
            self.stats.malformed += 1
            return
        if (namespace := self.store.namespaces.get(key.namespace)) is not None:
            is_from_future = physical_ms(version.newest) > self.wall_s() * 1000
            if is_from_future and namespace.policy.write == "behind" and not records.decode(data).floor:
                version = self.writer.version_after(version, version.newest + 1)
                for tier in self.stores(namespace):
                    self.queues[tier.name].invalidate(key, version)
            self.store.supersede(namespace, key.key, version)
            self.filler.wake(namespace, key.key)

    # -- lifecycle

    def start(self) -> None:
        self._sweep()
        if self.all_tiers:
            self._poll()

    def _sweep(self) -> None:
        self._sweeping = self.loop.call_later(until_tick(self.loop.time(), SWEEP_S), self._sweep)
        self.store.sweep(self.wall_s(), SWEEP_BUDGET)
        self._sampled += 1
        if self._sampled % 100 == 0:
            self.leases.sweep(self.loop.time())

    def _poll(self) -> None:
        self._polling = self.loop.call_later(until_tick(self.loop.time(), self.config.coherence.beat_s), self._poll)
        self.purges.poll()

    async def drain(self, timeout_s: float) -> int:
        """Flush the write-behind queues and return the number of writes that remain."""
        queues = asyncio.gather(*(queue.drain(timeout_s) for queue in self.queues.values()))
        left, unsent = await asyncio.gather(queues, self.purges.drain(timeout_s))
        return sum(left) + unsent

    async def stop(self) -> None:
        for end in self.endings:
            await end()
        if self._sweeping is not None:
            self._sweeping.cancel()
        if self._polling is not None:
            self._polling.cancel()
        self.purges.stop()
        self.filler.stop()
        await self.reader.close()
        for flight in list(self._flights.values()):
            flight.cancel()
        for queue in self.queues.values():
            queue.stop()

    def status(self) -> Objects:
        """Return the status of the store and the tiers."""
        tiers: list[TierQueue] = [
            {
                "name": tier.name,
                "available": tier.available,
                "writable": tier.writable,
                "queued": len(self.queues[tier.name]),
                "queued_bytes": self.queues[tier.name].bytes,
                "oldest_queued_s": round(self.queues[tier.name].oldest_s, 3),
            }
            for tier in self.all_tiers
        ]
        return {**self.store.stats(), "tiers": tiers, "leases": len(self.leases), "waiting": self.filler.waiting}
