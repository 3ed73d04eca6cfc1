"""Queues writes for a tier: those of write-behind namespaces, and those that failed.

The queue keeps the newest write per key and waits `delay_s` to coalesce and batch. Failed writes are retried without blocking others,
because only one cluster node may be down. Killing the agent loses the queue; `oldest_s` measures that window.
"""

import asyncio
import contextlib
import math
import random
from collections.abc import Callable, Sequence
from typing import Final

from agent.objects.stats import ObjectStats
from agent.runtime.redis.interfaces import Key, Older, Tier, TierError

BATCH_MAX: Final = 128
BACKOFF_S: Final = 0.25
BACKOFF_S_MAX: Final = 5.0
"""Between tries of a tier that takes nothing; a share of it at random, so that agents do not come back together."""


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
    """Of one tier. `done(key, octets)`: written. `overtaken(key, octets)`: a newer record was there, these are its octets."""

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
        self._overtaken = overtaken
        self._loop = asyncio.get_running_loop()
        self._waiting: dict[Key, QueuedWrite] = {}
        """In the order of their coming."""
        self._refused: dict[Key, QueuedWrite] = {}
        """What the tier did not take; from `_again_at` on it waits as the others do, before them."""
        self._again_at = 0.0
        self._flying: dict[Key, QueuedWrite] = {}
        self._task: asyncio.Task[None] | None = None
        self._draining = False
        self._hurry = asyncio.Event()
        self._backoff_s = BACKOFF_S

    def __len__(self) -> int:
        return len(self._waiting) + len(self._refused) + len(self._flying)

    @property
    def oldest_s(self) -> float:
        """Since when the longest there waits: what a kill now would lose was written within so many seconds."""
        firsts = [next(iter(held.values())).since for held in (self._flying, self._refused, self._waiting) if held]
        return self._loop.time() - min(firsts) if firsts else 0.0

    def add(self, key: Key, data: bytes, ttl_ms: int, tombstone: bool) -> bool:
        """Write it soon, in place of what waits of the key. False: too much waits; nothing is kept."""
        held = self._refused if key in self._refused else self._waiting
        old = held.get(key)
        size = len(data) - (len(old.data) if old is not None else 0)
        if (old is None and len(self) >= self._entries_max) or self.bytes + size > self._bytes_max:
            return False
        made = QueuedWrite(key, data, ttl_ms, tombstone, self._loop.time())
        if old is not None:
            made.since = old.since
        held[key] = made
        self.bytes += size
        if self._task is None:
            self._task = self._loop.create_task(self._run())
        elif len(self._waiting) == 1:
            self._hurry.set()  # it may sleep until `_again_at`
        return True

    def forget(self, key: Key) -> None:
        """A newer write of the key has gone straight to the tier."""
        for held in (self._waiting, self._refused):
            old = held.pop(key, None)
            if old is not None:
                self.bytes -= len(old.data)

    def peek(self, key: Key) -> bytes | None:
        """What waits of a key."""
        found = self._waiting.get(key) or self._refused.get(key) or self._flying.get(key)
        return found.data if found is not None else None

    async def write_now(self, key: Key) -> None:
        """What waits of a key, before something is compared with it. Raises TierError."""
        each = self._waiting.get(key) or self._refused.get(key) or self._flying.get(key)
        if each is None:
            return
        answer = await self.tier.put(key, each.data, self._left_ms(each))
        if each in (self._waiting.get(key), self._refused.get(key)):
            self.forget(key)
        if isinstance(answer, Older):
            self._overtaken(key, answer.record)
        else:
            self._done(key, each.data)

    async def _run(self) -> None:
        try:
            while self._waiting or self._refused:
                wait_s = self._due_at() - self._loop.time()
                if wait_s > 0.0:
                    await self._pause(wait_s)
                if self._refused and self._again_at <= self._loop.time():
                    self._waiting, self._refused = {**self._refused, **self._waiting}, {}
                await self._flush()
        finally:
            self._task = None

    def _due_at(self) -> float:
        """When there is something to do."""
        again_at = self._again_at if self._refused else math.inf
        if not self._waiting:
            return again_at
        return min(again_at, 0.0 if self._draining else next(iter(self._waiting.values())).since + self._delay_s)

    async def _pause(self, seconds: float) -> None:
        """Less, if the agent is to end, or something comes that is due sooner."""
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self._hurry.wait(), seconds)
            self._hurry.clear()

    async def _flush(self) -> None:
        """Write what is due, as one batch."""
        due = self._take()
        if not due:
            return
        if not self.tier.writable:
            self._refuse(due)
            return
        self._flying = {each.key: each for each in due}
        try:
            answers: Sequence[object] = await self.tier.put_many([(each.key, each.data, self._left_ms(each)) for each in due])
        except TierError as error:
            answers = [error] * len(due)
        except asyncio.CancelledError:
            self._flying = {}
            self._refuse(due)
            raise
        self._flying = {}
        failed = []
        for each, answer in zip(due, answers, strict=True):
            if isinstance(answer, TierError):
                failed.append(each)
                continue
            self.bytes -= len(each.data)
            if isinstance(answer, Older):
                self._overtaken(each.key, answer.record)
            else:
                self._done(each.key, each.data)
        if failed:
            self._refuse(failed)
        elif not self._refused:
            self._backoff_s = BACKOFF_S

    def _take(self) -> list[QueuedWrite]:
        now = self._loop.time()
        due: list[QueuedWrite] = []
        for each in list(self._waiting.values()):
            if len(due) >= BATCH_MAX or (each.since + self._delay_s > now and not self._draining):
                break
            del self._waiting[each.key]
            if each.until <= now:
                self.bytes -= len(each.data)
                self._stats.writes_lost += 1
            else:
                due.append(each)
        return due

    def _left_ms(self, each: QueuedWrite) -> int:
        return each.ttl_ms if each.tombstone else max(round((each.until - self._loop.time()) * 1000), 1)

    def _refuse(self, entries: list[QueuedWrite]) -> None:
        """They are tried again later, unless a newer one of the key has come."""
        for each in entries:
            if each.key in self._waiting:
                self.bytes -= len(each.data)
            else:
                self._refused[each.key] = each
        now = self._loop.time()
        if self._again_at <= now:
            self._again_at = now + random.uniform(0.5, 1.0) * self._backoff_s
            self._backoff_s = min(self._backoff_s * 2, BACKOFF_S if self._draining else BACKOFF_S_MAX)

    async def drain(self, timeout_s: float) -> int:
        """Write all there is, within the time. Returns how many remain."""
        self._draining = True
        self._backoff_s = BACKOFF_S
        self._again_at = 0.0
        self._hurry.set()
        task = self._task
        if task is not None:
            await asyncio.wait([task], timeout=timeout_s)
        return len(self)

    def stop(self) -> None:
        """What still waits is lost, and counted."""
        if self._task is not None:
            self._task.cancel()
        self._stats.writes_lost += len(self)
        self._waiting.clear()
        self._refused.clear()
