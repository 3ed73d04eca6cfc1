"""Coordinates cache fills: one request in the fleet gets the lease, and the others wait for its load.

A local lease selects one request per agent, which then asks the nearest tier for the fleet-wide lease. If that tier is unreachable,
each agent lets one request load.

Waiting must never be slower than having no cache. When a load ends, its waiters read its result, or are released together if it could
not be cached. When a load is abandoned or invalidated, one waiter takes over, but the others wait for only one such successor.

Unlike a put, a fill changes nothing in the application's data. It has the stamp of its lease and never takes a higher one, so it loses to
whatever happened during its load. It is not retried, and the caller waits only for the nearest tier.
"""

import asyncio
import contextlib
import random
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, NamedTuple, NoReturn

from agent.cache.objects.core.leases import Lease as OwnLease
from agent.cache.objects.core.record import Record
from agent.cache.objects.core.store import Namespace, name_of
from agent.cache.objects.core.version import Version
from agent.cache.objects.interfaces import L2, L3, MISS, STALE, ReadResult, Refused, Write, WriteResult
from agent.cache.objects.put_request import PutRequest, WriteProgress
from agent.cache.objects.reading import Lease, Reader, as_new
from agent.cache.objects.writing import RecentFill, Writer, affinity_of, failure_reasons, require_tiers
from agent.cache.redis.interfaces import TOKEN_MAX, Key, Older, Tier, TierError, Void
from agent.runtime.task_set import TaskSet

POLL_S: Final = 0.01
POLL_S_MAX: Final = 0.1
"""Maximum interval for polling the tier for another agent's load, starting from POLL_S. An invalidation triggers an immediate poll."""
TAKEOVERS_MAX: Final = 1
COPYING_MAX: Final = 1_024
"""Maximum loaded values on their way to L3. Further ones stay in the region."""
RECENT_FILLS_MAX: Final = 4_096
WAITERS_MAX: Final = 10_000
"""Requests that may wait for loads in one agent. Further ones return at once."""


class FillRequest(NamedTuple):
    """How a caller reads or leases a key. Durations are seconds."""

    lease_s: float
    wait_s: float
    refresh: bool = False
    """Reload even a fresh object."""
    fresh: bool = False
    """Treat a stale object as a miss."""
    seen: Version | None = None
    """Treat older versions as a miss."""

    def accepts(self, result: ReadResult) -> bool:
        is_refused = self.fresh and result.layer == STALE
        return result.record is not None and not is_refused and as_new(result.record, self.seen)


class _Callers:
    """This agent's callers of one key, and the outcomes of its loads since the first of them arrived."""

    __slots__ = ("count", "ended", "holder", "takeovers", "waiters")

    def __init__(self) -> None:
        self.count = 0
        self.waiters: set[asyncio.Future[None]] = set()
        self.ended = 0
        self.takeovers = 0
        self.holder = 0
        """The token of the last lease that another agent was seen to hold."""


class Filler:
    """`peek` reads L1, and `flight` the tiers."""

    def __init__(
        self,
        reader: Reader,
        writer: Writer,
        peek: Callable[[Namespace, bytes, Version | None], ReadResult | None],
        flight: Callable[[Namespace, bytes, Version | None], Awaitable[ReadResult]],
    ) -> None:
        self.reader = reader
        self.leases = writer.leases
        self.stats = writer.stats
        self.loop = asyncio.get_running_loop()
        self._peek = peek
        self._flight = flight
        self._writer = writer
        self._copying = TaskSet()
        self._callers: dict[bytes, _Callers] = {}
        self.waiting = 0

    def wake(self, namespace: Namespace, key: bytes) -> None:
        """Wake the key's waiters, because it may have a value or its lease is free."""
        callers = self._callers.get(name_of(namespace.name, key))
        if callers is not None:
            _wake_all(callers)

    def on_stored(self, namespace: Namespace, key: bytes, record: Record) -> None:
        """Handle this agent's write, which has ended the key's lease."""
        callers = self._callers.get(name_of(namespace.name, key))
        if callers is not None and record.tombstone:
            callers.takeovers += 1
            callers.holder = 0
            _wake_all(callers)
        else:
            self._end_load(namespace, key)

    def _end_load(self, namespace: Namespace, key: bytes) -> None:
        callers = self._callers.get(name_of(namespace.name, key))
        if callers is not None:
            callers.ended += 1
            _wake_all(callers)

    async def get_or_lease(self, namespace: Namespace, key: bytes, request: FillRequest) -> ReadResult:
        """Return the object, a fill lease (`ReadResult.token`) or, after waiting, the other holder's remaining time (`left_ms`).

        A stale object is returned immediately, with a token unless it is already being refreshed.
        """
        if not request.refresh and (hit := self._peek(namespace, key, request.seen)) is not None:
            return hit
        name = name_of(namespace.name, key)
        token = random.randint(1, TOKEN_MAX)
        callers = self._callers.setdefault(name, _Callers())
        callers.count += 1
        try:
            return await self._get_or_lease(namespace, key, token, request, callers)
        except BaseException:
            self._free(namespace, key, token)
            raise
        finally:
            callers.count -= 1
            if not callers.count:
                del self._callers[name]

    async def _get_or_lease(self, namespace: Namespace, key: bytes, token: int, request: FillRequest, callers: _Callers) -> ReadResult:
        name = name_of(namespace.name, key)
        began = self.loop.time()
        ended, takeovers = callers.ended, callers.takeovers
        waited = is_released = False
        while True:
            left_s = self.leases.take(name, token, self.loop.time(), request.lease_s)
            mine = left_s == 0.0
            if mine:
                result, left_s = await self._ask(namespace, key, token, request, callers)
                if left_s == 0.0:
                    return result
            else:
                result = await self._held_copy(namespace, key, request)
            passed_s = self.loop.time() - began
            if request.accepts(result) or is_released or passed_s >= request.wait_s or self.waiting >= WAITERS_MAX:
                if mine:
                    self._free(namespace, key, token)
                self.stats.waits_over += waited and not is_released
                result = _only_accepted(result, request)
                result.left_ms = max(round(left_s * 1000), 1)
                return result
            if not waited:
                waited = True
                self.stats.waits += 1
            if mine:
                left_s = min(left_s, random.uniform(0.5, 1.0) * min(POLL_S_MAX, max(POLL_S, passed_s / 2)))
            if callers.ended == ended and (mine or self.leases.is_taken(name, self.loop.time())):
                await self._wait(callers, min(left_s, request.wait_s - passed_s))
            is_released = callers.ended > ended or callers.takeovers - takeovers > TAKEOVERS_MAX
            loaded = None if request.refresh else await self._loaded(namespace, key, request, is_released)
            if loaded is not None:
                self._free(namespace, key, token)  # the value arrived, so there is nothing to load
                return loaded

    async def _loaded(self, namespace: Namespace, key: bytes, request: FillRequest, is_released: bool) -> ReadResult | None:
        """Return the value that a waiter was woken for, if it is there. Released waiters share one read of the tiers."""
        result = self._peek(namespace, key, request.seen)
        if result is not None or not is_released:
            return result
        result = await self._flight(namespace, key, request.seen)
        return _only_accepted(result, request) if request.accepts(result) and result.layer != STALE else None

    async def _held_copy(self, namespace: Namespace, key: bytes, request: FillRequest) -> ReadResult:
        """Return the copy that may be served during another caller's load. One that may have been deleted is checked first."""
        stale = self._stale(namespace, key)
        if stale is None or stale.item is None:
            return ReadResult(MISS)
        if namespace.guarded and not self.reader.is_confirmed(stale.item):
            return await self._flight(namespace, key, request.seen)
        return stale

    async def _ask(self, namespace: Namespace, key: bytes, token: int, request: FillRequest, callers: _Callers) -> tuple[ReadResult, float]:
        """Request the object or its fill lease from the tiers. Also returns the seconds left on another holder's lease, or 0.0."""
        behind = self._stale(namespace, key)
        seen = behind.record.version if behind is not None and behind.record is not None else None
        lease = Lease(token, round(request.lease_s * 1000), seen)
        result = await self.reader.lookup(namespace, key, lease, request.seen)
        if lease.asked and not lease.held and not lease.home and not lease.left_ms and _needs_load(result, request):
            # The tier has a record that we had not seen and that is stale, invalidated or due for a forced refresh.
            lease.seen, lease.asked = lease.behind, False
            result = await self.reader.lookup(namespace, key, lease, request.seen)
        _note_holder(callers, token if lease.held else lease.holder)
        if lease.left_ms:
            return result, lease.left_ms / 1000
        if not _needs_load(result, request):
            await self._return_unneeded(namespace, key, lease, result)
            return result, 0.0
        if lease.asked and not lease.held and not lease.home:  # the record changed again, and is no more usable
            self._free(namespace, key, token)
            return _only_accepted(result, request), 0.0
        if result.record is None:
            result = self._stale(namespace, key) or result  # not `behind`: the lookup may have discovered a deletion
        await self._begin_load(namespace, key, lease, request.seen)
        result = _only_accepted(result, request)
        result.token = token
        return result, 0.0

    async def _return_unneeded(self, namespace: Namespace, key: bytes, lease: Lease, result: ReadResult) -> None:
        """End the leases of a request that found the value after all."""
        if lease.home and self._writer.peers is not None:
            self._writer.peers.gave_up(namespace.name, key)
        if lease.held and result.layer != L3:  # an L3 hit uses the lease for its promotion
            with contextlib.suppress(TierError):  # the tier granted a lease, but a peer still had the object
                await self.reader.tiers(namespace)[0].release(Key(namespace.name, key), lease.token)
        if self.leases.give_up(name_of(namespace.name, key), lease.token):
            self._end_load(namespace, key)

    async def _begin_load(self, namespace: Namespace, key: bytes, lease: Lease, seen: Version | None) -> None:
        """Fix the loaded value's place in time: after everything known now, and before every invalidation to come."""
        now = self.loop.time()
        own = self.leases.get(name_of(namespace.name, key), lease.token, now)
        if own is None:
            return
        item = namespace.items.get(key)
        known = [version for version in (lease.behind, item.record.version if item is not None else None) if version is not None]
        own.behind = max(known, key=lambda version: version.rank, default=None)
        own.shared, own.begun, own.is_outdated = lease.held, now, False
        for version in (own.behind, seen):
            if version is not None:
                self._writer.stamp(version.newest)
        own.stamp = max(self._writer.stamp(namespace.purges.newest), namespace.purges.newest + 1)
        own.purges_received = namespace.received_purges.newest
        for tier in self.reader.tiers(namespace):
            await tier.reserve_stamp(namespace.name, own.stamp)

    def _stale(self, namespace: Namespace, key: bytes) -> ReadResult | None:
        item = namespace.items.get(key)
        if item is None or item.record.tombstone or not self.reader.usable(item):
            return None
        return ReadResult(STALE, item.record, item)

    def _free(self, namespace: Namespace, key: bytes, token: int) -> None:
        if self.leases.give_up(name_of(namespace.name, key), token):
            self.wake(namespace, key)

    async def release(self, namespace: Namespace, key: bytes, token: int, *, has_loaded: bool = True) -> bool:
        """Release a lease unused. If its holder `has_loaded` or tried to, the waiters are released too; otherwise one takes over."""
        name = name_of(namespace.name, key)
        held = False
        try:
            for tier in self.reader.tiers(namespace)[:1]:
                if tier is not self._writer.peers:
                    with contextlib.suppress(TierError):  # the lease expires anyway
                        held = await tier.release(Key(namespace.name, key), token)
        finally:
            was_local = self.leases.give_up(name, token)
            if self._writer.peers is not None and not self.leases.is_taken(name, self.loop.time()):
                held = self._writer.peers.gave_up(namespace.name, key, is_uncacheable=has_loaded) or held
            if was_local and has_loaded:
                self._end_load(namespace, key)
            else:
                self.wake(namespace, key)
        return held or was_local

    async def _wait(self, callers: _Callers, seconds: float) -> None:
        waiter: asyncio.Future[None] = self.loop.create_future()
        callers.waiters.add(waiter)
        self.waiting += 1
        timer = self.loop.call_later(max(seconds, 0.001), _resolve, waiter)
        try:
            await waiter
        finally:
            timer.cancel()
            self.waiting -= 1
            callers.waiters.discard(waiter)

    # -- storing the loaded value

    async def put(self, namespace: Namespace, key: bytes, put_request: PutRequest) -> WriteResult:
        """Store a loaded value unless something has invalidated it since the load began. Raises Refused."""
        tiers = self._writer.targets(namespace, affinity_of(namespace, put_request))
        try:
            return await self._fill(namespace, key, put_request, tiers)
        except Refused:
            await self.release(namespace, key, put_request.token)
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
        self.leases.use(name_of(namespace.name, key), lease.token, self.loop.time())
        self.stats.fills += 1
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

    def _valid_lease(self, namespace: Namespace, key: bytes, put_request: PutRequest) -> OwnLease:
        """Return the fill's lease if the agent can show that nothing it has received invalidates the load. Raises Refused."""
        lease = self.leases.get(name_of(namespace.name, key), put_request.token, self.loop.time())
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
        self.stats.superseded += 1
        self._writer.store.supersede(namespace, writes.name.key, newer)
        await self._writer.queues[L2].invalidate_now(writes.name, newer)

    def _refuse(self) -> NoReturn:
        self.stats.fills_invalidated += 1
        raise Refused("fill_void", "not stored: the fill lease expired or a concurrent write occurred; use the loaded value, or read again")


def _needs_load(result: ReadResult, request: FillRequest) -> bool:
    return request.refresh or result.layer in (MISS, STALE) or not as_new(result.record, request.seen)


def _only_accepted(result: ReadResult, request: FillRequest) -> ReadResult:
    """Return the caller's own copy of a result, or a miss if the caller refuses it."""
    if request.accepts(result):
        return ReadResult(result.layer, result.record, result.item, result.degraded)
    return ReadResult(MISS, None, None, result.degraded)


def _note_holder(callers: _Callers, holder: int) -> None:
    """Count a takeover if the tier's lease has changed hands."""
    if holder and callers.holder not in (0, holder):
        callers.takeovers += 1
        _wake_all(callers)
    callers.holder = holder or callers.holder


def _wake_all(callers: _Callers) -> None:
    for waiter in callers.waiters:
        _resolve(waiter)


def _resolve(waiter: asyncio.Future[None]) -> None:
    if not waiter.done():
        waiter.set_result(None)
