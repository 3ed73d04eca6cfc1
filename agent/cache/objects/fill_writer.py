"""Stores the value that a lease holder has loaded.

Unlike a put, a fill changes nothing in the application's data. It has the stamp of its lease and never takes a higher one, so it loses to
whatever happened during its load. It is not retried, and the caller waits only for the nearest tier.
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import Final, NoReturn

from agent.cache.objects.core.leases import Lease
from agent.cache.objects.core.record import Record
from agent.cache.objects.core.store import Namespace, name_of
from agent.cache.objects.interfaces import L2, Refused, Write, WriteResult
from agent.cache.objects.put_request import PutRequest, WriteProgress
from agent.cache.objects.writing import RecentFill, Writer, affinity_of, failure_reasons, require_tiers
from agent.cache.redis.interfaces import Key, Older, Tier, TierError, Void
from agent.runtime.task_set import TaskSet

COPYING_MAX: Final = 1_024
"""Maximum loaded values on their way to L3. Further ones stay in the region."""
RECENT_FILLS_MAX: Final = 4_096


class FillWriter:
    """`release(namespace, key, token)` ends the lease of a fill that was refused."""

    def __init__(self, writer: Writer, release: Callable[[Namespace, bytes, int], Awaitable[bool]]) -> None:
        self._writer = writer
        self._release = release
        self._leases = writer.leases
        self._stats = writer.stats
        self._copying = TaskSet()

    async def put(self, namespace: Namespace, key: bytes, put_request: PutRequest) -> WriteResult:
        """Store a loaded value unless something has invalidated it since the load began. Raises Refused."""
        tiers = self._writer.targets(namespace, affinity_of(namespace, put_request))
        try:
            return await self._fill(namespace, key, put_request, tiers)
        except Refused:
            await self._release(namespace, key, put_request.token)
            raise

    def stop(self) -> None:
        self._copying.cancel()

    async def _fill(self, namespace: Namespace, key: bytes, put_request: PutRequest, tiers: Sequence[Tier]) -> WriteResult:
        name = Key(namespace.name, key)
        lease = self._valid_lease(namespace, key, put_request)
        behind = await self._writer.above(namespace, key, lease.behind)
        if behind is not None and behind is not lease.behind and behind.newest >= lease.stamp:
            self._refuse()
        record = self._writer.record(namespace, put_request, self._writer.version_after(behind, lease.stamp))
        self._remember(RecentFill(namespace, key, record.tags, record.version, behind, self._writer.clock.last))
        writes = WriteProgress(name, self._writer.encoded(namespace, record) if tiers else b"", self._writer.left_ms(record))
        is_awaited = len(tiers) < 2 or namespace.policy.coherence == "linearizable"
        for tier in tiers if is_awaited else tiers[:1]:
            holds_lease = lease.shared and tier is self._writer.tiers(namespace)[0]
            if not await self._offer(namespace, writes, tier, lease.token if holds_lease else 0):
                self._refuse()
        if lease.shared and tiers[0] is not self._writer.tiers(namespace)[0]:
            await self._writer.evict_other_copies(namespace, name, record.version, tiers)  # which ends the lease there
        require_tiers(namespace, writes)
        self._valid_lease(namespace, key, put_request)
        self._leases.use(name_of(namespace.name, key), lease.token, self._writer.loop.time())
        self._stats.fills += 1
        outcome = self._writer.store_in_l1(namespace, key, record, writes.stored, failure_reasons(writes))
        if is_awaited:
            await self._writer.notify_written(Write(*name, record.version, record.affinity, is_fill=True))
        elif len(self._copying) < COPYING_MAX:
            self._copying.start(self._copy_to_l3(namespace, writes, record, tiers[1]))
        return outcome

    def _remember(self, fill: RecentFill) -> None:
        fills = self._writer.recent_fills
        name = name_of(fill.namespace.name, fill.key)
        fills[name] = fill
        fills.move_to_end(name)
        if len(fills) > RECENT_FILLS_MAX:
            fills.popitem(last=False)

    def _valid_lease(self, namespace: Namespace, key: bytes, put_request: PutRequest) -> Lease:
        """Return the fill's lease if the agent can show that nothing it has received invalidates the load. Raises Refused."""
        lease = self._leases.get(name_of(namespace.name, key), put_request.token, self._writer.loop.time())
        if lease is None or lease.is_outdated or lease.begun <= namespace.missed_before:
            self._refuse()
        purges = namespace.purges
        if lease.stamp <= purges.latest(put_request.tags) or (put_request.tags and lease.stamp <= purges.forgotten):
            self._refuse()
        received = namespace.received_purges
        if lease.purges_received < max(received.latest(put_request.tags), received.forgotten if put_request.tags else 0):
            self._refuse()
        return lease

    async def _offer(self, namespace: Namespace, writes: WriteProgress, tier: Tier, token: int) -> bool:
        """Write a loaded value to a tier, and return False if the tier has seen it invalidated. A failure is not retried."""
        try:
            result = await tier.put(writes.name, writes.data, writes.ttl_ms, token=token)
        except TierError as error:
            writes.failed.append((tier, error))
            return True
        if isinstance(result, Older):
            self._writer.keep_newer(namespace, writes.name.key, self._writer.decoded(result.record), tier.name)
        if isinstance(result, Older | Void):
            return False
        writes.stored.append(tier.name)
        return True

    async def _copy_to_l3(self, namespace: Namespace, writes: WriteProgress, record: Record, tier: Tier) -> None:
        """Share a loaded value with other regions behind the response. If L3 has a newer write, withdraw the value."""
        try:
            result = await tier.put(writes.name, writes.data, writes.ttl_ms)
        except TierError:
            result = None
        newer = self._writer.newest_version(None, result.record) if isinstance(result, Older) else None
        if newer is None:
            await self._writer.notify_written(Write(*writes.name, record.version, record.affinity, is_fill=True))
            return
        self._stats.superseded += 1
        self._writer.store.supersede(namespace, writes.name.key, newer)
        await self._writer.queues[L2].invalidate_now(writes.name, newer)

    def _refuse(self) -> NoReturn:
        self._stats.fills_invalidated += 1
        raise Refused("fill_void", "not stored: the fill lease expired or a concurrent write occurred; use the loaded value, or read again")
