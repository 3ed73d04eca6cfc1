"""Bounds the turns that an owner begins at once, and decides what it sheds when overloaded.

Further turns wait in one queue for each user, and the users are served in rotation. Waiting alone
sheds nothing. The owner is *overloaded* once the queue has outlasted a burst and is still growing.
It then postpones background work. Turns that still wait long skip recall, and last of all storage.
Once a burst has ended, its turns keep their storage until their deadlines.
"""

import asyncio
import time
from collections import Counter, deque
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from enum import StrEnum
from pathlib import Path
from typing import Final, NamedTuple

from agent.runtime.shielding import shielded

RUNNING_MAX: Final = 4
"""This many users can always have a turn running, however many places one of them has taken."""
IDLE_RUNNING_MAX: Final = 64
"""The limit while CPU time is to spare, because the turns wait for storage, a model or a region."""
BUSY_SHARE: Final = 0.8
WAITING_MAX: Final = 1024
TICK_S: Final = 0.05
LATE_S: Final = 0.01
"""A later tick shows a busy event loop."""
BURST_S: Final = 2.5
GROWTH_S: Final = 1.5
FEW_TURNS: Final = 8
"""A queue of fewer turns, or a growth by fewer in `GROWTH_S`, may be chance."""
LONG_QUEUE: Final = 24
RECALL_WAIT_S: Final = 0.3
STORAGE_WAIT_S: Final = 1.0
STEP_S: Final = 0.5
"""For this long, the cheaper steps may end an overload before storage is shed."""
RECOVERY_S: Final = 2.0
OVERTIME_SHARE: Final = 0.4
"""Of a turn's longest wait: how much longer the rest of a burst may take."""
PAUSE_WAIT_S: Final = 0.05
_SCHEDULER_STATS: Final = Path("/proc/self/schedstat")


def cpu_demand_s() -> float:
    """Measure how much CPU time this process wants, which on a crowded machine is more than it gets.

    Return the CPU time used so far, plus on Linux the main thread's waits for a core.
    """
    try:
        waited_ns = int(_SCHEDULER_STATS.read_bytes().split()[1])
    except OSError, IndexError, ValueError:
        waited_ns = 0
    return time.process_time() + waited_ns / 1e9


class Shed(StrEnum):
    """The work that a turn goes without. Each includes those before it."""

    NOTHING = ""
    BACKGROUND = "background"
    RECALL = "recall"
    STORAGE = "storage"


class _Waiter(NamedTuple):
    since: float
    deadline: float
    decision: asyncio.Future[Shed]


class _Sample(NamedTuple):
    time: float
    waiting: int
    cpu_s: float
    arrived: int
    begun: int


class Admission:
    """Queues an owner's turns. Its timer runs only while some wait."""

    def __init__(self, cpu_s: Callable[[], float] = cpu_demand_s) -> None:
        self.waiting = 0
        self.shed_turns = {shed.value: 0 for shed in Shed if shed}
        self._cpu_s = cpu_s
        self._loop = asyncio.get_running_loop()
        self._running: Counter[str] = Counter()
        """By user."""
        self._none_running = asyncio.Event()
        self._queues: dict[str, deque[_Waiter]] = {}
        """By user, the next to be served first."""
        self._samples: deque[_Sample] = deque()
        """Those of the last `GROWTH_S`. Empty while the timer is off."""
        self._arrived = 0
        self._begun = 0
        self._queued_since = 0.0
        self._overloaded_since = 0.0
        self._overloaded_until = 0.0

    def is_overloaded(self) -> bool:
        return self._loop.time() < self._overloaded_until

    async def wait_for_pause(self) -> None:
        """Return once no turn is beginning, or after `PAUSE_WAIT_S`. Background work that starts then delays no first token."""
        if self._running:
            with suppress(TimeoutError):
                await asyncio.wait_for(self._none_running.wait(), PAUSE_WAIT_S)

    @asynccontextmanager
    async def turn(self, user: str, wait_s: float) -> AsyncIterator[Shed]:
        """Wait up to about `wait_s` for a place, and yield what the turn must shed."""
        now = self._loop.time()
        waiter = _Waiter(now, now + wait_s, self._loop.create_future())
        self._enqueue(user, waiter)
        try:
            yield await shielded(waiter.decision)
        finally:
            if not waiter.decision.done():
                self._remove(user, waiter)
            elif waiter.decision.result() is not Shed.STORAGE:
                self._running -= Counter([user])
                self._admit_up_to(RUNNING_MAX)
                if not self._running:
                    self._none_running.set()

    def _enqueue(self, user: str, waiter: _Waiter) -> None:
        if not self.waiting:
            self._queued_since = waiter.since
        self._queues.setdefault(user, deque()).append(waiter)
        self.waiting += 1
        self._arrived += 1
        self._admit_up_to(RUNNING_MAX)
        if self.waiting > WAITING_MAX:
            heaviest = max(self._queues, key=lambda name: len(self._queues[name]))
            self._note_overload(waiter.since)
            self._decide(heaviest, self._queues[heaviest][-1], Shed.STORAGE)
        if self.waiting and not self._samples:
            self._samples.append(self._sample(waiter.since))
            self._loop.call_later(TICK_S, self._tick)

    def _remove(self, user: str, waiter: _Waiter) -> None:
        self.waiting -= 1
        self._queues[user].remove(waiter)
        if not self._queues[user]:
            del self._queues[user]

    def _decide(self, user: str, waiter: _Waiter, shed: Shed) -> None:
        self._remove(user, waiter)
        if shed:
            self.shed_turns[shed] += 1
        if shed is not Shed.STORAGE:
            self._running[user] += 1
            self._none_running.clear()
            self._begun += 1
        waiter.decision.set_result(shed)

    def _sample(self, now: float) -> _Sample:
        return _Sample(now, self.waiting, self._cpu_s(), self._arrived, self._begun)

    def _admit_up_to(self, running_max: int) -> None:
        while (user := self._next_user(running_max)) is not None:
            queue = self._queues[user] = self._queues.pop(user)
            self._decide(user, queue[0], self._shed_for(user, queue[0], self._loop.time()))

    def _next_user(self, running_max: int) -> str | None:
        if self._running.total() < running_max:
            return next(iter(self._queues), None)
        if len(self._running) < RUNNING_MAX:
            return next((user for user in self._queues if user not in self._running), None)
        return None

    def _shed_for(self, user: str, waiter: _Waiter, now: float) -> Shed:
        """Return what a turn sheds if it begins now. A few users' floods cost only those users."""
        if now >= self._overloaded_until:
            return Shed.NOTHING
        waited_s = now - waiter.since
        is_bystander = len(self._queues) < FEW_TURNS and len(self._queues[user]) < FEW_TURNS
        if is_bystander or waited_s < RECALL_WAIT_S:
            return Shed.BACKGROUND
        if waited_s < STORAGE_WAIT_S or now < self._overloaded_since + STEP_S or self._has_burst_ended(now):
            return Shed.RECALL
        return Shed.STORAGE

    def _tick(self) -> None:
        if not self.waiting:
            self._samples.clear()
            return
        self._loop.call_later(TICK_S, self._tick)
        now = self._loop.time()
        previous = self._samples[-1]
        sample = self._sample(now)
        self._samples.append(sample)
        while self._samples[1].time < now - GROWTH_S:
            self._samples.popleft()
        elapsed_s = now - previous.time
        if elapsed_s < TICK_S + LATE_S and sample.cpu_s - previous.cpu_s < BUSY_SHARE * elapsed_s:
            self._admit_up_to(min(self._running.total() + RUNNING_MAX, IDLE_RUNNING_MAX))
        if self._shows_overload(now):
            self._note_overload(now)
        self._end_long_waits(now)

    def _shows_overload(self, now: float) -> bool:
        if now < self._overloaded_until:
            return self.waiting >= FEW_TURNS
        lengths = [sample.waiting for sample in self._samples]
        is_growing = self.waiting >= max(lengths[0] + FEW_TURNS, *lengths)
        return is_growing and self.waiting >= LONG_QUEUE and now >= self._queued_since + BURST_S

    def _note_overload(self, now: float) -> None:
        if now >= self._overloaded_until:
            self._overloaded_since = now
        self._overloaded_until = now + RECOVERY_S

    def _has_burst_ended(self, now: float) -> bool:
        """Tell whether far fewer turns have lately arrived than begun."""
        earlier = next((sample for sample in self._samples if sample.time >= now - STEP_S), None)
        return earlier is not None and 2 * (self._arrived - earlier.arrived) <= self._begun - earlier.begun

    def _drains_in_time(self, waiter: _Waiter) -> bool:
        """Tell whether the queue shrinks so fast that all of it can end before this turn times out."""
        first, last = self._samples[0], self._samples[-1]
        overtime_s = (waiter.deadline - waiter.since) * OVERTIME_SHARE
        drained_per_s = (first.waiting - last.waiting) / max(last.time - first.time, TICK_S)
        return last.waiting < max(drained_per_s * overtime_s, FEW_TURNS)

    def _end_long_waits(self, now: float) -> None:
        """Turn away what has waited too long. The rest of a burst begins at its deadline, beyond the limit."""
        for user, queue in list(self._queues.items()):
            while queue:
                is_due = now >= queue[0].deadline
                if is_due and not self._drains_in_time(queue[0]):
                    self._note_overload(now)
                shed = self._shed_for(user, queue[0], now)
                if not is_due and shed is not Shed.STORAGE:
                    break
                self._decide(user, queue[0], Shed.STORAGE if shed is Shed.RECALL else shed)
