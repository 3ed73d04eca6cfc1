"""Queues writes for a tier: those of write-behind namespaces, and those that failed.

The queue keeps the newest write per key and waits `delay_s` to coalesce and batch. Failed writes are retried without blocking others,
because only one cluster node may be down. Killing the agent loses the queue; `oldest_s` measures that window.
"""

import asyncio
import contextlib
import math
import random
from collections import OrderedDict
from collections.abc import Callable, Sequence
from typing import Final

from agent.core.backoff import Backoff
from agent.objects.stats import ObjectStats
from agent.runtime.redis.interfaces import Key, Older, Tier, TierError

BATCH_MAX: Final = 128
BACKOFF_S: Final = 0.25
BACKOFF_S_MAX: Final = 5.0
"""Maximum retry delay for a failing tier. Delays are jittered so that agents do not retry together."""


class QueuedWrite:
    __slots__ = ("data", "key", "since", "tombstone", "ttl_ms", "until")

    def __init__(self, key: Key, data: bytes, ttl_ms: int, tombstone: bool, since: float) -> None:
        self.key = key
        self.data = data
        self.ttl_ms = ttl_ms
        self.tombstone = tombstone
        self.since = since
        self.until = math.inf if tombstone else since + ttl_ms / 1000
        """A queued deletion never expires: the record that it deletes may outlive the tombstone."""


class WriteBehindQueue:
    """One tier's write queue. `done(key, data)` reports a stored write, and `overtaken(key, data)` the newer record that prevented one."""

    def __init__(
        self,
        tier: Tier,
        stats: ObjectStats,
        delay_s: float,
        entries_max: int,
        bytes_max: int,
        done: Callable[[Key, bytes], None],
        overtaken: Callable[[Key, bytes], None],
    ) -> None:
        self.tier = tier
        self.bytes = 0
        self._stats = stats
        self._delay_s = delay_s
        self._entries_max = entries_max
        self._bytes_max = bytes_max
        self._done = done
        self._superseded = overtaken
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

    def add(self, key: Key, data: bytes, ttl_ms: int, tombstone: bool) -> bool:
        """Queue a write, replacing any queued one for the key. Returns False if the queue is full."""
        held = self._failed if key in self._failed else self._waiting
        old = held.get(key)
        size = len(data) - (len(old.data) if old is not None else 0)
        if (old is None and len(self) >= self._entries_max) or self.bytes + size > self._bytes_max:
            return False
        entry = QueuedWrite(key, data, ttl_ms, tombstone, self._loop.time())
        if old is not None:
            entry.since = old.since
        held[key] = entry
        self.bytes += size
        if self._task is None:
            self._task = self._loop.create_task(self._run())
        elif len(self._waiting) == 1:
            self._wakeup.set()  # it may sleep until `_retry_at`
        return True

    def forget(self, key: Key) -> None:
        """Drop a key's queued write after a newer one was written directly."""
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
            self.forget(key)
        if isinstance(result, Older):
            self._superseded(key, result.record)
        else:
            self._done(key, write.data)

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
        if not self.tier.writable:
            self._retry_later(due)
            return
        self._in_flight = {write.key: write for write in due}
        try:
            results: Sequence[object] = await self.tier.put_many([(write.key, write.data, self._left_ms(write)) for write in due])
        except TierError as error:
            results = [error] * len(due)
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
            if isinstance(result, Older):
                self._superseded(write.key, result.record)
            else:
                self._done(write.key, write.data)
        if failed:
            self._retry_later(failed)
        elif not self._failed:
            self._backoff.reset()

    def _take(self) -> list[QueuedWrite]:
        now = self._loop.time()
        due: list[QueuedWrite] = []
        while self._waiting and len(due) < BATCH_MAX:
            write = next(iter(self._waiting.values()))
            if write.since + self._delay_s > now and not self._draining:
                break
            del self._waiting[write.key]
            if write.until <= now:
                self.bytes -= len(write.data)
                self._stats.writes_lost += 1
            else:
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
