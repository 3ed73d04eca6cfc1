"""Queues writes for a tier: those of write-behind namespaces, and those that failed.

The queue keeps the newest write per key and waits `delay_s` to coalesce and batch. Failed writes are retried without blocking others,
because only one cluster node may be down. Killing the agent loses the queue; `oldest_s` measures that window.

A write is also an invalidation of the tier's older value, and that part is never dropped. A value that does not fit, or expires, leaves
a version floor in its place. When those overflow too, one purge of the namespace replaces them.
"""

import asyncio
import contextlib
import math
import random
import time
from collections import Counter, OrderedDict, deque
from collections.abc import Callable
from typing import Final

from agent.cache.objects.core import record as records
from agent.cache.objects.core.version import Version
from agent.cache.objects.stats import ObjectStats
from agent.cache.redis import layout
from agent.cache.redis.interfaces import FAILOVER_WINDOW_S, Key, Older, Tier, TierError
from agent.core.backoff import Backoff

ENTRIES_MAX: Final = 10_000
TOMBSTONES_MAX: Final = 50_000
"""Deletions and version floors that fit in a queue beyond its limit for values."""
RECENT_MAX: Final = 20_000
"""Maximum acknowledged writes that are remembered in case of a failover."""
BATCH_MAX: Final = 256
BACKOFF_S: Final = 0.25
BACKOFF_S_MAX: Final = 1.0
"""Maximum retry delay for a failing tier. Delays are jittered so that agents do not retry together."""


class QueuedWrite:
    __slots__ = ("data", "has_floor", "is_relayed", "key", "since", "tombstone", "ttl_ms", "until")

    def __init__(self, key: Key, data: bytes, ttl_ms: int, tombstone: bool, since: float) -> None:
        self.key = key
        self.data = data
        self.ttl_ms = ttl_ms
        self.tombstone = tombstone
        self.since = since
        self.has_floor = False
        """Whether the tier, though it refuses the value, has dropped the older one."""
        self.is_relayed = False
        """Whether this is another agent's write, which that agent has announced."""
        self.until = math.inf if tombstone else since + ttl_ms / 1000
        """A queued deletion never expires: the record that it deletes may outlive the tombstone."""


class WriteBehindQueue:
    """One tier's write queue. `done(key, data)` reports a stored write, and `overtaken(key, data, newer)` one that was outranked.

    `purge(namespace, stamp)` must purge the namespace in this tier. Version floors last `floor_ms`.
    """

    def __init__(
        self,
        tier: Tier,
        stats: ObjectStats,
        delay_s: float,
        bytes_max: int,
        done: Callable[[Key, bytes], None],
        overtaken: Callable[[Key, bytes, bytes], None],
        purge: Callable[[str, int], None],
        floor_ms: int,
    ) -> None:
        self.tier = tier
        self.bytes = 0
        self._stats = stats
        self._delay_s = delay_s
        self._bytes_max = bytes_max
        self._done = done
        self._superseded = overtaken
        self._purge = purge
        self._floor_ms = floor_ms
        self._recent: deque[tuple[float, Key, Version]] = deque(maxlen=RECENT_MAX)
        self._can_fail_over = tier.on_failover(self._repeat_recent)
        self._loop = asyncio.get_running_loop()
        self._waiting: OrderedDict[Key, QueuedWrite] = OrderedDict()
        """In arrival order."""
        self._failed: dict[Key, QueuedWrite] = {}
        """Failed writes. At `_retry_at` they are requeued ahead of the others."""
        self._retry_at = 0.0
        self._in_flight: dict[Key, QueuedWrite] = {}
        self._task: asyncio.Task[None] | None = None
        self._draining = False
        self._wakeup = asyncio.Event()
        self._backoff = Backoff(BACKOFF_S, BACKOFF_S_MAX)

    def __len__(self) -> int:
        return len(self._waiting) + len(self._failed) + len(self._in_flight)

    @property
    def oldest_s(self) -> float:
        """The age of the oldest queued write, which is the current data-loss window."""
        firsts = [next(iter(held.values())).since for held in (self._in_flight, self._failed, self._waiting) if held]
        return self._loop.time() - min(firsts) if firsts else 0.0

    def add(self, key: Key, data: bytes, ttl_ms: int, tombstone: bool, *, is_relayed: bool = False) -> bool:
        """Queue a write, replacing an older one for the key. Returns False if a value does not fit; a tombstone always does."""
        queued = self.peek(key)
        if queued is not None and _rank(queued) >= _rank(data):
            return True
        if tombstone and len(self) >= ENTRIES_MAX + TOMBSTONES_MAX:
            self._collapse()
        held = self._failed if key in self._failed else self._waiting
        old = held.get(key)
        size = len(data) - (len(old.data) if old is not None else 0)
        is_full = (old is None and len(self) >= ENTRIES_MAX) or self.bytes + size > self._bytes_max
        if is_full and not tombstone:
            return False
        entry = QueuedWrite(key, data, ttl_ms, tombstone, self._loop.time())
        entry.is_relayed = is_relayed
        if old is not None:
            entry.since = old.since
        held[key] = entry
        self.bytes += size
        if self._task is None:
            self._task = self._loop.create_task(self._run())
        elif len(self._waiting) == 1:
            self._wakeup.set()  # it may sleep until `_retry_at`
        return True

    def invalidate(self, key: Key, version: Version, *, is_relayed: bool = False) -> None:
        """Queue the removal of the key's values below this version."""
        self.add(key, self._floor(version), self._floor_ms, tombstone=True, is_relayed=is_relayed)

    async def invalidate_now(self, key: Key, version: Version) -> None:
        """Like `invalidate`, but queue it only if the tier fails."""
        try:
            await self.tier.delete(key, self._floor(version), self._floor_ms)
        except TierError:
            self.invalidate(key, version)
        else:
            self.remember(key, version)

    def on_written(self, key: Key, data: bytes) -> None:
        """Note a write that the tier took directly."""
        queued = self.peek(key)
        if queued is not None and _rank(queued) <= _rank(data):
            self._forget(key)
        if self._can_fail_over:
            self.remember(key, records.version_of(data))

    def remember(self, key: Key, version: Version) -> None:
        """Keep an acknowledged write's version for a while. A new primary may lack the write, and still have the value before it."""
        if not self._can_fail_over:
            return
        now = self._loop.time()
        self._recent.append((now, key, version))
        while self._recent[0][0] < now - FAILOVER_WINDOW_S:
            self._recent.popleft()

    def _repeat_recent(self) -> None:
        for _, key, version in reversed(self._recent):
            self.invalidate(key, version)

    def _floor(self, version: Version) -> bytes:
        return records.encode(records.floor(version, int(time.time() * 1000), self._floor_ms))

    def _collapse(self) -> None:
        """Replace the queued writes of the namespace that has the most with one purge."""
        writes = [*self._waiting.values(), *self._failed.values()]
        ((namespace, _),) = Counter(write.key.namespace for write in writes).most_common(1)
        replaced = [write for write in writes if write.key.namespace == namespace]
        self._purge(namespace, max(layout.stamp(write.data) for write in replaced))
        for write in replaced:
            self._stats.writes_lost += not write.tombstone
            self._forget(write.key)

    def _forget(self, key: Key) -> None:
        for held in (self._waiting, self._failed):
            old = held.pop(key, None)
            if old is not None:
                self.bytes -= len(old.data)

    def peek(self, key: Key) -> bytes | None:
        """Return a key's queued record, if any."""
        found = self._waiting.get(key) or self._failed.get(key) or self._in_flight.get(key)
        return found.data if found is not None else None

    async def write_now(self, key: Key) -> None:
        """Flush a key's queued write before a compare-and-set. Raises TierError."""
        write = self._waiting.get(key) or self._failed.get(key) or self._in_flight.get(key)
        if write is None:
            return
        result = await self.tier.put(key, write.data, self._left_ms(write))
        if write in (self._waiting.get(key), self._failed.get(key)):
            self._forget(key)
        self._report(write, result)

    async def write_unqueued(self, key: Key, data: bytes, ttl_ms: int) -> None:
        """Write a value that does not fit in the queue. Raises TierError."""
        result = await self.tier.put(key, data, ttl_ms)
        if isinstance(result, Older):
            self._superseded(key, data, result.record)

    def _report(self, write: QueuedWrite, result: object) -> None:
        if write.is_relayed:
            return
        if isinstance(result, Older):
            self._superseded(write.key, write.data, result.record)
        else:
            self._done(write.key, write.data)

    async def _run(self) -> None:
        try:
            while self._waiting or self._failed:
                wait_s = self._due_at() - self._loop.time()
                if wait_s > 0.0:
                    await self._pause(wait_s)
                if self._failed and self._retry_at <= self._loop.time():
                    self._waiting = OrderedDict({**self._failed, **self._waiting})
                    self._failed = {}
                await self._flush()
        finally:
            self._task = None

    def _due_at(self) -> float:
        """Return when the next write or retry is due."""
        retry_at = self._retry_at if self._failed else math.inf
        if not self._waiting:
            return retry_at
        return min(retry_at, 0.0 if self._draining else next(iter(self._waiting.values())).since + self._delay_s)

    async def _pause(self, seconds: float) -> None:
        """Sleep, waking early for a drain or for a write that is due sooner."""
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self._wakeup.wait(), seconds)
            self._wakeup.clear()

    async def _flush(self) -> None:
        """Write the due entries as one batch."""
        due = self._take()
        if not due:
            return
        self._in_flight = {write.key: write for write in due}
        try:
            results = await self._write(due)
        except asyncio.CancelledError:
            self._in_flight = {}
            self._retry_later(due)
            raise
        self._in_flight = {}
        failed = []
        for write, result in zip(due, results, strict=True):
            if isinstance(result, TierError):
                failed.append(write)
                continue
            self.bytes -= len(write.data)
            if not isinstance(result, Older):
                self.remember(write.key, records.version_of(write.data))
            self._report(write, result)
        if failed:
            self._retry_later(failed)
        elif not self._failed:
            self._backoff.reset()

    async def _write(self, due: list[QueuedWrite]) -> list[object]:
        """Return each write's result or TierError."""
        results: list[object] = [TierError("open")] * len(due)
        if self.tier.writable:
            with contextlib.suppress(TierError):
                results = list(await self.tier.put_many([(write.key, write.data, self._left_ms(write)) for write in due]))
        refused = [at for at, result in enumerate(results) if _may_be_full(result) and not due[at].has_floor]
        if refused and self.tier.available:
            evictions = await asyncio.gather(*(self._evict(due[at]) for at in refused))
            for at, result in zip(refused, evictions, strict=True):
                if due[at].tombstone:
                    results[at] = result
        return results

    async def _evict(self, write: QueuedWrite) -> object:
        """Remove the value that the write replaces, which even a full tier allows."""
        data = write.data if write.tombstone else self._floor(records.version_of(write.data))
        try:
            result = await self.tier.delete(write.key, data, self._floor_ms)
        except TierError as error:
            return error
        write.has_floor = True
        return result

    def _take(self) -> list[QueuedWrite]:
        now = self._loop.time()
        due: list[QueuedWrite] = []
        while self._waiting and len(due) < BATCH_MAX:
            write = next(iter(self._waiting.values()))
            if write.since + self._delay_s > now and not self._draining:
                break
            del self._waiting[write.key]
            if write.until <= now:
                floor = self._floor(records.version_of(write.data))
                self.bytes += len(floor) - len(write.data)
                self._stats.writes_lost += 1
                write = QueuedWrite(write.key, floor, self._floor_ms, tombstone=True, since=write.since)
            due.append(write)
        return due

    def _left_ms(self, write: QueuedWrite) -> int:
        return write.ttl_ms if write.tombstone else max(round((write.until - self._loop.time()) * 1000), 1)

    def _retry_later(self, entries: list[QueuedWrite]) -> None:
        """Schedule failed writes for retry, unless a newer write to the key is queued."""
        for write in entries:
            if write.key in self._waiting:
                self.bytes -= len(write.data)
            else:
                self._failed[write.key] = write
        now = self._loop.time()
        if self._retry_at <= now:
            self._retry_at = now + random.uniform(0.5, 1.0) * self._backoff.next_s()

    async def drain(self, timeout_s: float) -> int:
        """Flush the queue within the timeout and return the number of writes that remain."""
        self._draining = True
        self._backoff = Backoff(BACKOFF_S, BACKOFF_S)  # little time is left, so the delay no longer grows
        self._retry_at = 0.0
        self._wakeup.set()
        task = self._task
        if task is not None:
            await asyncio.wait([task], timeout=timeout_s)
        return len(self)

    def stop(self) -> None:
        """Stop, counting any queued writes as lost."""
        if self._task is not None:
            self._task.cancel()
        self._stats.writes_lost += len(self)
        self._waiting.clear()
        self._failed.clear()


def _rank(data: bytes) -> tuple[bytes, bytes]:
    return layout.rank(data) or (b"", b"")


def _may_be_full(result: object) -> bool:
    return isinstance(result, TierError) and result.reason in ("full", "open")
