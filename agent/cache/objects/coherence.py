"""Publishes this agent's writes and applies invalidations from other agents.

Invalidations arrive by Redis client tracking, gossip and the cross-region stream. The consensus group stores the version floors of
linearizable keys. Gossip only speeds up the other ways, unless the namespace has no Redis, or linked regions share no L3 for it.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from itertools import takewhile
from time import perf_counter
from typing import TYPE_CHECKING, Final

from agent.cache.objects.core import invalidation
from agent.cache.objects.core import record as records
from agent.cache.objects.core.affinity import named_regions
from agent.cache.objects.core.guards import PendingRead, TrackingToken
from agent.cache.objects.core.invalidation import Invalidation
from agent.cache.objects.core.policy import LOCAL, resolve
from agent.cache.objects.core.store import QUALIFIER, Namespace, name_of
from agent.cache.objects.core.version import Version, VersionError, covers
from agent.cache.objects.gossip import Broadcast, GossipRelay, GossipSender
from agent.cache.objects.interfaces import L3, Write
from agent.cache.objects.placement import Placement
from agent.cache.objects.purges import RETENTION_MS
from agent.cache.objects.region_stream import StreamConsumer, StreamPublisher, StreamStats
from agent.cache.objects.service import ObjectService
from agent.cache.objects.stats import CoherenceStats
from agent.cache.objects.writing import RecentFill
from agent.cache.redis.interfaces import Key, Purge, Tier
from agent.cache.redis.tracking import Tracker
from agent.core.clocks.hybrid import AHEAD_MARK, COUNTER_MAX, SKEW_MAX_MS, ClockTooFarAheadError, make, physical_ms

if TYPE_CHECKING:
    from agent.cache.redis.untracking import Untracker

FLOOR_MS: Final = 10_000
"""TTL of a version floor in L2. It must outlast any in-flight promotion of an older value from L3."""
NEW_AGENT_S: Final = 30.0
"""A later join may end a partition, in which the peers have missed invalidations too."""
LINKS_KNOWN_S: Final = 5.0
"""For this long after its start, an agent may not know yet that other regions are linked."""

GOSSIP: Final = "gossip"
TRACKING: Final = "tracking"
STREAM: Final = "stream"


class SkewRepair:
    """Repeats a gossiped invalidation with a higher stamp, if this agent's values may outrank it only because the clocks differ.

    The sender stamps an invalidation above the values that it knows of. Without a shared tier it may not know ours, and no tier shows it a
    load that ends just after a write. Any difference between the clocks can let such a load win, so it is withdrawn, at the cost of a miss.

    Puts yield to a purge only if its sender's clock is visibly behind: the purge has `AHEAD_MARK`, or looks older than gossip takes. One
    that is only late looks the same. Our own stamps can also be ahead of our clock, after following a third one. `crosses_regions` returns
    whether linked regions each have their own tier for a namespace, and share none.
    """

    def __init__(
        self, service: ObjectService, gossip: GossipSender, relay: GossipRelay, crosses_regions: Callable[[Namespace], bool]
    ) -> None:
        self._service = service
        self._gossip = gossip
        self._relay = relay
        self._crosses_regions = crosses_regions

    def on_write(self, namespace: Namespace, write: Invalidation, is_for_tiers: bool) -> None:
        """Withdraw a loaded value that outranks the write, unless its load began after the write was known."""
        # Agents would keep withdrawing each other's loads.
        if write.is_load or (self._crosses_regions(namespace) and not is_for_tiers):
            return
        fill = self._service.writer.recent_fills.get(name_of(namespace.name, write.key))
        if fill is None or write.version is None or not covers(fill.version, write.version):
            return
        if fill.behind is None or not covers(fill.behind, write.version):
            self._withdraw(fill)

    def on_purge(self, namespace: Namespace, purge: Invalidation) -> None:
        """Repeat the purge above this agent's writes. A repetition has the last stamp of its millisecond, and is not repeated again."""
        is_repetition = purge.stamp & COUNTER_MAX == COUNTER_MAX
        shares_tier = bool(self._service.stores(namespace)) and not self._crosses_regions(namespace)
        if is_repetition or shares_tier or namespace.newest_own <= purge.stamp:
            return
        is_ahead = physical_ms(namespace.newest_own) > self._service.wall_s() * 1000
        if not is_ahead and not self._shows_skew(purge):
            for fill in self._fills_above(namespace, purge):
                self._withdraw(fill)
            return
        stamp = namespace.newest_own | COUNTER_MAX
        self._service.store.purge(namespace, purge.tag, stamp)
        self._send(namespace, Invalidation(namespace.name, b"", None, stamp, purge.tag))

    def _fills_above(self, namespace: Namespace, purge: Invalidation) -> list[RecentFill]:
        """Return the loaded values that the purge selects, but does not outrank."""
        newest_first = reversed(self._service.writer.recent_fills.values())
        since_purge = takewhile(lambda fill: fill.ended >= purge.stamp, newest_first)
        above = [fill for fill in since_purge if fill.namespace is namespace and fill.version.newest > purge.stamp]
        return [fill for fill in above if not purge.tag or purge.tag in fill.tags]

    def _withdraw(self, fill: RecentFill) -> None:
        writer = self._service.writer
        del writer.recent_fills[name_of(fill.namespace.name, fill.key)]
        version = writer.version_after(fill.version, fill.version.newest + 1)
        self._service.store.supersede(fill.namespace, fill.key, version)
        message = Invalidation(fill.namespace.name, fill.key, version)
        message.is_load = True
        self._send(fill.namespace, message)

    def _shows_skew(self, message: Invalidation) -> bool:
        age_ms = self._service.wall_s() * 1000 - physical_ms(message.newest)
        return age_ms > SKEW_MAX_MS or bool(message.newest & AHEAD_MARK)

    def _send(self, namespace: Namespace, message: Invalidation) -> None:
        message.is_for_tiers = bool(self._service.stores(namespace))
        self._gossip.send_now(message)
        if message.is_for_tiers:
            self._relay.add(namespace, message)


class Watch:
    """A tier with client tracking. `name` and `key` convert between object keys and Redis key names."""

    def __init__(
        self, tier: str, tracker: Tracker, untracker: Untracker, name: Callable[[Key], bytes], key: Callable[[bytes], Key | None]
    ) -> None:
        self.tier = tier
        self.tracker = tracker
        self.untracker = untracker
        self.name = name
        self.key = key


class Coherence:
    """Installs the coherence hooks on an object service. `broadcast` is None without a cluster. `watches` is ordered nearest first."""

    def __init__(self, service: ObjectService, broadcast: Broadcast | None) -> None:
        self.service = service
        self.stats = CoherenceStats()
        self.watches: list[Watch] = []
        self.publisher: StreamPublisher | None = None
        self.listener: StreamConsumer | None = None
        self.placement: Placement | None = None
        self.stream_stats = StreamStats()
        self.is_alone: Callable[[], bool] = lambda: False
        """Returns whether the cluster has no other live member."""
        self.is_linked: Callable[[], bool] = lambda: False
        """Returns whether gossip reaches other regions."""
        self._relay = GossipRelay(service)
        self._gossip: GossipSender | None = None
        self._skew: SkewRepair | None = None
        if broadcast is not None:
            self._gossip = GossipSender(broadcast, lambda: self.is_alone(), lambda: self.stats.count_sent(GOSSIP))
            self._skew = SkewRepair(service, self._gossip, self._relay, self._crosses_regions_by_gossip)
        self._loop = asyncio.get_running_loop()
        self._started_at = self._loop.time()
        self._marks: dict[PendingRead, tuple[Watch, bool]] = {}
        service.on_written = self.on_written
        service.on_purged = self.on_purged
        service.writer.on_shortened = self._retract_copies
        service.reader.may_be_stale = self.may_be_stale
        service.purges.is_streamed = lambda namespace: self.listener is not None and self.shared(namespace)

    def watch(self, watches: list[Watch]) -> None:
        """Register the tiers with client tracking, whose values may be cached in L1."""
        self.watches = watches
        self.service.warrants = self

    def start(self) -> None:
        """Start the stream consumer. Call this after the tiers have started."""
        if self.listener is not None:
            self.listener.start()

    def shared(self, namespace: Namespace) -> bool:
        """Return whether other regions' writes to the namespace must invalidate this region's copies."""
        policy = namespace.policy
        return policy.coherence != "ttl" and policy.affinity != LOCAL and any(tier.name == L3 for tier in self.service.tiers(namespace))

    def may_be_stale(self, namespace: Namespace) -> bool:
        """Return whether the regional tier may have missed other regions' invalidations."""
        return self.listener is not None and not self.listener.trusted and self.shared(namespace)

    # -- read tracking

    def _watch_of(self, namespace: Namespace) -> Watch:
        names = [tier.name for tier in self.service.tiers(namespace)]
        return next((watch for watch in self.watches if watch.tier in names), self.watches[0])

    def begin(self, key: Key) -> PendingRead:
        namespace = self.service.open(key.namespace)
        watch = self._watch_of(namespace)
        mark = watch.tracker.begin(watch.name(key))
        self._marks[mark] = (watch, self.listener is not None and self.shared(namespace))
        return mark

    def end(self, mark: PendingRead) -> TrackingToken | None:
        watch, shared = self._marks.pop(mark)
        token = watch.tracker.end(mark)
        if token is not None:
            token.shared = shared
        return token

    def untrack(self, key: Key) -> None:
        watch = self._watch_of(self.service.open(key.namespace))
        watch.untracker.add(watch.name(key))

    def trusts(self, token: TrackingToken) -> bool:
        if token.shared and self.listener is not None and not self.listener.trusted:
            return False
        return self.watches[0].tracker.trusts(token)

    def confirmed_at(self, token: TrackingToken) -> float:
        return self.watches[0].tracker.guards.confirmed_at(token)

    @property
    def horizon(self) -> float:
        return self.watches[0].tracker.guards.horizon

    def changed(self, watch: Watch, names: Sequence[bytes]) -> None:
        """Handle a tier's tracking invalidation, which does not identify the writer."""
        for name in names:
            key = watch.key(name)
            if key is not None:
                self.stats.count_received(TRACKING)
                self.service.invalidate(*key)

    # -- this agent's writes

    def on_written(self, write: Write) -> Awaitable[str] | None:
        """Publish a write. Returns an awaitable if the acknowledgement must wait for it."""
        namespace = self.service.open(write.namespace)
        if write.is_delete:
            self._retract_copies(namespace, write.key, write.version)
        if namespace.policy.coherence == "ttl" and not write.affinity and not write.is_degraded:
            return None
        message = Invalidation(write.namespace, write.key, write.version)
        message.affinity = write.affinity
        if namespace.policy.coherence == "ttl":
            if write.is_degraded and self._gossip is not None:  # the tier keeps the older value if this agent stops first
                relayed = Invalidation(write.namespace, write.key, write.version)
                relayed.is_for_tiers = True
                self._gossip.offer(relayed)
            return self._announce_to_named_regions(namespace, message)
        waits: list[Awaitable[str | None]] = []
        if (slowed := self._gossip_write(namespace, write, message)) is not None:
            waits.append(slowed)
        if self.publisher is not None and self.shared(namespace) and write.affinity != LOCAL:
            waits.append(self.publisher.publish(message))
            self.stats.count_sent(STREAM)
        if namespace.policy.coherence == "linearizable" and self.service.version_oracle is not None:
            waits.append(self.service.version_oracle.raise_to(write.namespace, write.key, write.version))
        return _all(waits) if waits else None

    def _retract_copies(self, namespace: Namespace, key: bytes, version: Version) -> None:
        """In a `ttl` namespace without Redis, invalidate the copies that would outlive this version.

        They would fail conditional puts, and return to the owner in a handover.
        """
        if namespace.policy.coherence == "ttl" and self._gossip is not None and not self.service.stores(namespace):
            self._gossip.offer(Invalidation(namespace.name, key, version))

    def _gossip_write(self, namespace: Namespace, write: Write, message: Invalidation) -> Awaitable[str] | None:
        """A fill changes no data, so other agents and regions may keep what they have loaded."""
        if self._gossip is None:
            return None
        is_for_regions = not write.is_fill and write.affinity != LOCAL and self._crosses_regions_by_gossip(namespace)
        message.is_for_tiers = is_for_regions or write.is_degraded
        message.is_load = write.is_fill
        has_no_other_way = not self.service.stores(namespace) and namespace.policy.coherence != "linearizable"
        if is_for_regions or (has_no_other_way and not write.is_fill):
            return self._gossip.deliver(message)
        self._gossip.offer(message)
        return None

    def _crosses_regions_by_gossip(self, namespace: Namespace) -> bool:
        """Return whether the namespace has a tier in each linked region, but none that they share."""
        stores = self.service.stores(namespace)
        if not stores or stores[-1].name == L3 or namespace.policy.affinity == LOCAL or not self.service.config.coherence.regions:
            return False
        return self.is_linked() or self._loop.time() - self._started_at < LINKS_KNOWN_S

    def _announce_to_named_regions(self, namespace: Namespace, message: Invalidation) -> Awaitable[str] | None:
        """A `ttl` namespace needs no invalidations, but the regions that an object names fetch it when they get one."""
        is_in_l3 = any(tier.name == L3 for tier in self.service.tiers(namespace))
        if self.publisher is None or not is_in_l3 or not named_regions(message.affinity):
            return None
        self.stats.count_sent(STREAM)
        return self.publisher.publish(message)

    def on_purged(self, namespace_name: str, tag: str, stamp: int, is_degraded: bool) -> Awaitable[str] | None:
        """Like `on_written`, for a purge. Purges are gossiped in every coherence mode."""
        namespace = self.service.open(namespace_name)
        message = Invalidation(namespace_name, b"", None, stamp, tag.encode("latin-1"))
        if self._gossip is not None:
            message.is_for_tiers = is_degraded or self._crosses_regions_by_gossip(namespace)
            self._gossip.send_now(message)
        if self.publisher is not None and self.shared(namespace):
            self.stats.count_sent(STREAM)
            return self.publisher.publish(message)
        return None

    # -- other agents' writes

    def on_gossip(self, kind: str, host: bytes, value: bytes, is_for_tiers: bool = False) -> None:
        """Apply an invalidation received by gossip."""
        try:
            message = invalidation.decode(kind, host, value)
        except VersionError:
            self.stats.malformed += 1
            return
        self.stats.count_received(GOSSIP)
        if message.version is not None:
            self.stats.lag(GOSSIP, self._age_s(message.version))
            self._follow_clock(message)
        namespace = self.service.announced(message.namespace, is_for_tiers=is_for_tiers)
        if namespace is None:
            return
        if message.version is not None:
            if self._is_other_regions_object(namespace, message.key, message.version):
                return
            if message.is_load and not self._can_read_load(namespace, message.version):
                namespace.newest = max(namespace.newest, message.newest)  # so that a purge here outranks it
                return
            is_foreign = namespace.policy.affinity == LOCAL and not self.service.is_own_region(message.version)
            is_for_tiers = is_for_tiers and not is_foreign
            self.service.on_remote_write(namespace, message.key, message.version, is_for_tiers=is_for_tiers)
            if self._skew is not None and not is_foreign:
                self._skew.on_write(namespace, message, is_for_tiers)
        elif message.stamp:
            self.service.store.on_gossiped_purge(namespace, message.tag, message.stamp)
            if self._skew is not None:
                self._skew.on_purge(namespace, message)
        elif _relies_on_gossip(namespace):
            self._mark_stale([namespace], self._loop.time())
        if is_for_tiers and message.newest and self.service.stores(namespace):
            self._relay.add(namespace, message)

    def _can_read_load(self, namespace: Namespace, version: Version) -> bool:
        """Return whether a tier or a peer can replace the copy that another agent's load invalidates.

        If not, this agent would load it again and invalidate the other's copy in turn, without end.
        """
        service = self.service
        return bool(service.stores(namespace)) or (service.peers is not None and service.is_own_region(version))

    def _is_other_regions_object(self, namespace: Namespace, key: bytes, version: Version) -> bool:
        """Return whether a write only shares its key with a `local` object, of which this region's agents hold the only copies."""
        if self.service.is_own_region(version) or self.service.stores(namespace):
            return False
        item = namespace.items.get(key)
        if item is None or item.record.tombstone:
            return namespace.policy.affinity == LOCAL
        return item.record.affinity == LOCAL

    def _follow_clock(self, write: Invalidation) -> None:
        """Make later local writes rank above this one. A clock that is too far ahead affects only those of the same key."""
        try:
            self.service.writer.clock.receive(write.newest, int(self.service.wall_s() * 1000))
        except ClockTooFarAheadError:
            self.service.store.stamps_ahead.raise_to(name_of(write.namespace, write.key), write.newest)

    def on_region_missed(self) -> None:
        """Purge what only gossip keeps coherent in this region's tier, after another region's invalidations were lost."""
        stamp = self.service.writer.stamp()
        for namespace in self.service.store.namespaces.values():
            if namespace.policy.coherence != "ttl" and self._crosses_regions_by_gossip(namespace):
                self.service.store.purge(namespace, b"", stamp)
                self._relay.add(namespace, Invalidation(namespace.name, b"", None, stamp))

    def missed(self, older_than: float, is_join: bool = False) -> None:
        """Handle gossip that may have been missed before `older_than` (`time.perf_counter`)."""
        service = self.service
        without_log = [namespace for namespace in service.store.namespaces.values() if not service.stores(namespace)]  # for purges
        affected = {*without_log, *filter(_relies_on_gossip, service.store.namespaces.values())}
        # A new agent warms its cache from its peers, which have applied the invalidations from before it joined.
        is_new = is_join and self._loop.time() - self._started_at < NEW_AGENT_S
        self._mark_stale(affected, older_than - perf_counter() + self._loop.time(), doubts_peers=not is_new)

    def _mark_stale(self, namespaces: Iterable[Namespace], older_than: float, *, doubts_peers: bool = True) -> None:
        """Mark the objects, loads and optionally peers' copies from before this time for revalidation.

        Without Redis, nothing could reveal that such an object was deleted, so it also loses its `stale` period.
        """
        store = self.service.store
        for namespace in namespaces:
            namespace.missed_before = max(namespace.missed_before, older_than)
            if doubts_peers:
                store.writes.forgotten = max(store.writes.forgotten, make(int(self.service.wall_s() * 1000)))
            can_revalidate = bool(self.service.stores(namespace))
            for item in namespace.items.values():
                if item.request_started_at <= older_than:
                    item.fresh_until = 0.0
                    if not can_revalidate and not item.record.tombstone:
                        item.stale_until = 0.0
                    self.stats.doubted += 1
                    store.marked_stale += 1

    async def apply_remote(self, tier: Tier, found: Sequence[Invalidation]) -> None:
        """Apply other regions' invalidations to the regional tier. Raises TierError."""
        now_ms = round(self.service.wall_s() * 1000)
        work: list[Awaitable[object]] = []
        purges: dict[str, list[Purge]] = {}
        for message in found:
            if message.version is not None:
                self.stats.lag(STREAM, self._age_s(message.version))
                floor = records.encode(records.floor(message.version, now_ms, FLOOR_MS))
                work.append(tier.delete(Key(message.namespace, message.key), floor, FLOOR_MS))
                self.service.queues[tier.name].remember(Key(message.namespace, message.key), message.version)
            elif message.stamp:
                purges.setdefault(message.namespace, []).append(Purge(message.tag.decode("latin-1"), message.stamp))
            self.stats.count_received(STREAM)
        work += [tier.append_purges(namespace, batch, RETENTION_MS) for namespace, batch in purges.items()]
        for result in await asyncio.gather(*work, return_exceptions=True):
            if isinstance(result, BaseException):
                raise result
        if self.placement is not None:
            self.placement.on_remote_writes(found)

    def swept(self, namespace_name: str) -> bool:
        """Return whether a namespace is shared with other regions, even if this agent has not opened it."""
        namespace = self.service.store.namespaces.get(namespace_name.partition(QUALIFIER)[0])
        if namespace is not None:
            return self.shared(namespace)
        policy = resolve(self.service.config.default)
        return policy.coherence != "ttl" and policy.affinity != LOCAL and L3 in policy.tiers

    def _age_s(self, version: Version) -> float:
        """Return a write's age, comparing the local wall clock with the writer's."""
        return max(self.service.wall_s() - physical_ms(version.newest) / 1000.0, 0.0)

    def flush_relayed(self) -> None:
        """Pass the invalidations that wait for the relay's lease to the tiers' queues. Call this before draining those."""
        self._relay.flush()

    async def drain(self, timeout_s: float) -> int:
        """Wait for the unsent invalidations, and return the number that remain."""
        senders = [sender for sender in (self._gossip, self.publisher) if sender is not None]
        return sum(await asyncio.gather(*(sender.drain(timeout_s) for sender in senders)))

    async def close(self) -> None:
        self._relay.close()
        if self._gossip is not None:
            self._gossip.close()
        if self.listener is not None:
            await self.listener.close()
        if self.placement is not None:
            self.placement.close()
        if self.publisher is not None:
            await self.publisher.close()
        for watch in self.watches:
            watch.tracker.close()
            watch.untracker.stop()


def _relies_on_gossip(namespace: Namespace) -> bool:
    """Return whether nothing else reports the namespace's writes."""
    return namespace.policy.coherence not in ("ttl", "linearizable") and not namespace.guarded


async def _all(waits: Sequence[Awaitable[str | None]]) -> str:
    """Wait for all, and return the reason of a failure, if any."""
    reason = ""
    for result in await asyncio.gather(*waits, return_exceptions=True):
        if isinstance(result, BaseException):
            raise result
        reason = reason or result or ""
    return reason
