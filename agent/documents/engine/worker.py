"""The storage thread. It owns the engine, and commits all writes that are waiting together. See `Pacer`."""

import asyncio
import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from math import exp, inf
from queue import Empty, SimpleQueue
from typing import Final, Protocol

from agent.documents.background import BackgroundThread
from agent.documents.engine.health import StorageHealth
from agent.documents.engine.jobs import Engine, Job, Outcome, Phase, UnfinishedError
from agent.documents.keys import DocumentKey
from agent.documents.store import Environment, Need, NotOwnerError
from agent.runtime.api.errors import NO, ApiError

GROUP_MAX: Final = 256
QUEUE_MAX: Final = 10_000
STREAMED_BYTES_MAX: Final = 16 * 1024
"""How much of the peers' compressed changes one batch takes: a few hundred. Writes therefore never wait for a whole backlog."""
TICK_S: Final = 0.025
CLOCK_ERROR_S: Final = 0.001
"""A batch that a tick has started may seem to have begun just before it."""
LATE_S: Final = 0.01
USEFUL_SHARE_MIN: Final = 0.4
"""Pacing stops when fewer waits than this gain a write in their last LATE_S, which is below 50 writes a second."""
FIRST_SHARE: Final = 0.45
SMOOTHING: Final = 1 / 16
RETRY_S: Final = 1.0
BUSY_SHARE_MAX: Final = 0.5
"""An owner that spends more of its time in commits, with their waits for a core or the database, makes no additional ones."""
BUSY_WINDOW_S: Final = 0.25
DEFERRED_S: Final = 0.1
DEFERRED_MAX: Final = 32
"""A deferred write joins the commit of the next document write. Without one, it waits this long, or until there are this many."""


class Pacer:
    """Decides how long writes wait for each other. Most of a commit's cost is the same for one write as for many.

    The owners of a replica share their ticks. A change names the other owners' earlier commits as its causes, so those are a whole tick
    older, and in another replica, one tick commits them all. With ticks of its own, a receiver would often have to wait for a second one.

    An owner with time to spare applies peers' changes within a tick, in a commit of their own. Its own writes still wait: committing them
    early would send the peers more messages, and each region would drive the other's commits.
    While independent writes keep arriving, one commit begins in each tick.

    A lone writer never waits, and neither does a single write that has met another's commit. A few writers that each await their last
    write would only be slowed down. They all arrive early in a tick, so pacing stops after a few ticks, and is tried again a second later.
    """

    def __init__(self) -> None:
        self.tick_ends_at = 0.0
        """0 while commits need not wait."""
        self._wait_s = 0.0
        self._useful_share = 0.0
        self._retry_at = 0.0
        self._was_write_waiting = False
        self._committed_at = 0.0
        self._commit_s = 0.0
        self._busy_share = 0.0

    def early_commit_at(self, ready_at: float, *, has_own_writes: bool) -> float:
        """When to apply peers' changes that are ready at that time. Infinity if they must wait for the tick.

        Without own writes, the early commit replaces the tick's. With them, it is an additional one.
        """
        ends_in_time = ready_at + self._commit_s < self.tick_ends_at
        is_too_costly = has_own_writes and self._busy_share >= BUSY_SHARE_MAX
        return ready_at if ends_in_time and not is_too_costly else inf

    def note_commit(self, began_at: float, now: float) -> None:
        """Update the share of recent time that commits have taken."""
        self._commit_s = now - began_at
        after_rest = self._busy_share * exp((self._committed_at - began_at) / BUSY_WINDOW_S)
        self._busy_share = 1 - (1 - after_rest) * exp(-self._commit_s / BUSY_WINDOW_S)
        self._committed_at = now

    def on_tick_end(self, last_write_at: float, peer_messages: int = 0) -> None:
        """Peers commit on ticks too, so their messages may all arrive early in one. They await no response."""
        late_from = self.tick_ends_at - min(LATE_S, self._wait_s / 2)
        was_useful = last_write_at > late_from or peer_messages > 1
        evidence = min(self._wait_s / (2 * LATE_S), 1.0)  # a short wait says little about the rate of writes
        self._useful_share += SMOOTHING * evidence * (was_useful - self._useful_share)
        if self._useful_share < USEFUL_SHARE_MIN:
            self._retry_at = self.tick_ends_at + RETRY_S
        self.tick_ends_at = 0.0

    def end_tick_early(self) -> None:
        """For an urgent write. A wait that was cut short says nothing about whether waiting is useful."""
        self.tick_ends_at = 0.0

    def on_commit(self, began_at: float, now: float, shared_now: float, *, is_write_waiting: bool) -> None:
        """Decide whether the next writes wait for a tick.

        `shared_now` is the time by a clock that all owners of the replica have. If theirs differ, replication only takes longer.
        """
        duration_s = now - began_at
        self.note_commit(began_at, now)
        has_queue = is_write_waiting and self._was_write_waiting
        self._was_write_waiting = is_write_waiting
        into_tick_s = (shared_now - duration_s + CLOCK_ERROR_S) % TICK_S - CLOCK_ERROR_S
        wait_s = TICK_S - into_tick_s - duration_s
        if wait_s <= 0:
            return  # the next tick has begun, and a pause would only add to its backlog
        if self._useful_share < USEFUL_SHARE_MIN and has_queue and now >= self._retry_at:
            self._useful_share = FIRST_SHARE
        if self._useful_share >= USEFUL_SHARE_MIN:
            self.tick_ends_at = now + wait_s
            self._wait_s = wait_s


class Listener(Protocol):
    """Receives the outcome of each batch. Runs on the event loop, before the futures of the batch resolve."""

    def on_received(self, keys: set[DocumentKey] | None) -> None: ...
    def on_outcome(self, outcome: Outcome) -> None: ...


class StorageWorker:
    """Queues jobs for the storage thread, and delivers their results to the event loop. Use `engine` only inside jobs."""

    def __init__(self, environment: Environment, listener: Listener, health: StorageHealth) -> None:
        self._background = BackgroundThread(self._wake)
        self.engine = Engine(replace(environment, background=self._background), partial(self._notify, listener.on_received))
        self._listener = listener
        self._health = health
        self._loop = asyncio.get_running_loop()
        self._reads: SimpleQueue[Job | None] = SimpleQueue()
        """None only wakes the thread."""
        self._writes: deque[Job] = deque()
        self._streamed: deque[Job] = deque()
        self._deferred: list[Job] = []
        """Only the event loop sees these."""
        self._deferred_timer: asyncio.TimerHandle | None = None
        self._last_write_at = 0.0
        self._pacer = Pacer()
        self._is_pacing = False
        self._has_urgent_write = False
        self._has_peer_changes = False
        self._stopping = False
        self._thread = threading.Thread(target=self._run, name="documents", daemon=True)
        self._thread.start()

    @property
    def is_busy(self) -> bool:
        return self._reads.qsize() + len(self._writes) + len(self._streamed) >= QUEUE_MAX

    @property
    def _has_writes(self) -> bool:
        return bool(self._writes or self._streamed)

    @property
    def _must_not_wait(self) -> bool:
        return self._has_urgent_write or self._stopping

    def submit[T](
        self,
        run: Callable[[], T],
        phase: Phase = Phase.READ,
        need: Need | list[Need] | None = None,
        *,
        fresh: bool = False,
        is_urgent: bool = False,
        is_deferred: bool = False,
    ) -> asyncio.Future[T]:
        """The future resolves after the commit, or fails with ApiError or NotOwnerError. Writes with a `need` keep their order."""
        if self._stopping:
            raise ApiError(503, "stopped", "the agent is stopping", NO)
        if self.is_busy:
            raise ApiError(429, "busy", f"{QUEUE_MAX} document operations are already waiting for storage", NO)
        if refusal := self._health.refusal:
            raise ApiError(503, "storage_unavailable", f"document storage failed: {refusal}", NO)
        future: asyncio.Future[T] = self._loop.create_future()
        job = Job(run, phase, future, need, fresh, is_urgent=is_urgent)
        if is_deferred:
            self._defer(job)
        elif self._deferred and phase is Phase.WRITE and need is not None:
            self._deferred.append(job)
            self.release_deferred()
        else:
            self._enqueue(job)
        return future

    def _defer(self, job: Job) -> None:
        self._deferred.append(job)
        if len(self._deferred) >= DEFERRED_MAX:
            self.release_deferred()
        elif self._deferred_timer is None:
            self._deferred_timer = self._loop.call_later(DEFERRED_S, self.release_deferred)

    def release_deferred(self) -> None:
        """Hand the deferred writes to the storage thread together, so that one batch takes them all."""
        if self._deferred_timer is not None:
            self._deferred_timer.cancel()
            self._deferred_timer = None
        jobs, self._deferred = self._deferred, []
        if jobs:
            self._enqueue_writes(self._writes, jobs)

    def post(self, run: Callable[[], object], phase: Phase, streamed_bytes: int = 0) -> None:
        """Run a job without waiting for it."""
        self._enqueue(Job(run, phase, streamed_bytes=streamed_bytes))

    def _enqueue(self, job: Job) -> None:
        if job.phase is Phase.READ:
            self._reads.put(job)
        else:
            self._enqueue_writes(self._streamed if job.streamed_bytes else self._writes, [job])

    def _enqueue_writes(self, queue: deque[Job], jobs: list[Job]) -> None:
        """Only the last job may be urgent, or have a peer's changes."""
        self._last_write_at = time.monotonic()
        queue.extend(jobs)
        job = jobs[-1]
        if job.is_urgent:
            self._has_urgent_write = True
        if job.has_peer_changes:
            self._has_peer_changes = True
        skips_tick = job.is_urgent or job.has_peer_changes
        if skips_tick or (len(queue) <= len(jobs) and not self._is_pacing):
            self._reads.put(None)

    def _wake(self) -> None:
        self.post(lambda: None, Phase.READ)

    async def stop(self) -> None:
        self.release_deferred()
        self._stopping = True
        self._wake()
        await asyncio.to_thread(self._thread.join, 5.0)

    def _run(self) -> None:
        while not (self._stopping and self._reads.empty() and not self._writes):  # peers send their changes again
            if self._pacer.tick_ends_at:
                self._wait_for_tick()
            reads = self._take_reads(0.0 if self._has_writes or self._stopping else self.engine.idle_s)
            self._has_urgent_write = False
            writes = self._take_streamed()
            is_catching_up = bool(self._streamed)
            writes += [self._writes.popleft() for _ in range(min(len(self._writes), GROUP_MAX))]
            began_at = time.monotonic()
            has_more = self._transact(reads + writes)
            # A large removal's steps would keep the pacer going, and others would wait for a step, a tick and the next step.
            if writes and len(self._writes) < GROUP_MAX and not is_catching_up and not self.engine.store.has_removals:
                store_age_s = time.time() - self.engine.store.created
                self._pacer.on_commit(began_at, time.monotonic(), store_age_s, is_write_waiting=has_more)
        self.engine.close()
        self._background.close()

    def _wait_for_tick(self) -> None:
        """Reads do not wait."""
        self._is_pacing = True
        peer_messages = 0
        while not self._must_not_wait and (now := time.monotonic()) < self._pacer.tick_ends_at:
            ready_at = self._peer_changes_ready_at(now)
            early_commit_at = self._pacer.early_commit_at(ready_at, has_own_writes=bool(self._writes))
            if early_commit_at <= now:
                peer_messages += self._commit_peer_changes()
            elif reads := self._take_reads(min(early_commit_at, self._pacer.tick_ends_at) - now):
                self._transact(reads)
        self._is_pacing = False
        if self._has_urgent_write:
            self._pacer.end_tick_early()
        else:
            self._pacer.on_tick_end(self._last_write_at, peer_messages + len(self._streamed))

    def _peer_changes_ready_at(self, now: float) -> float:
        if self._has_peer_changes:
            return now
        poll_s = self.engine.next_poll_s
        return inf if poll_s is None else now + poll_s

    def _commit_peer_changes(self) -> int:
        """Returns the number of messages. Without any, the batch checks whether the causes of earlier changes have arrived."""
        jobs = self._take_streamed()
        began_at = time.monotonic()
        self._transact(jobs)
        self._pacer.note_commit(began_at, time.monotonic())
        return len(jobs)

    def _take_streamed(self) -> list[Job]:
        self._has_peer_changes = False
        jobs: list[Job] = []
        size = 0
        while self._streamed and size < STREAMED_BYTES_MAX and len(jobs) < GROUP_MAX:
            jobs.append(self._streamed.popleft())
            size += jobs[-1].streamed_bytes
        return jobs

    def _take_reads(self, wait_s: float | None) -> list[Job]:
        """Also returns when a write arrives."""
        jobs: list[Job | None] = []
        with suppress(Empty):
            jobs.append(self._reads.get(wait_s != 0.0, wait_s))
            while len(jobs) < GROUP_MAX:
                jobs.append(self._reads.get_nowait())
        return [job for job in jobs if job is not None]

    def _transact(self, jobs: list[Job]) -> bool:
        """Returns whether a write arrived before these jobs were answered."""
        has_more = False
        for batch in self.engine.batches(jobs):
            self._health.batch_started_at = time.monotonic()
            outcome = self.engine.transact(batch)
            self._health.batch_started_at = None
            has_more = self._has_writes
            self._notify(self._deliver, batch, outcome)
            if outcome.state is None:
                time.sleep(0.05 if outcome.error else 0.005)  # limits the rate of reconnection attempts
        return has_more

    def _notify(self, callback: Callable[..., None], *arguments: object) -> None:
        with suppress(RuntimeError):  # the loop has closed
            self._loop.call_soon_threadsafe(callback, *arguments)

    def _deliver(self, jobs: list[Job], outcome: Outcome) -> None:
        self._listener.on_outcome(outcome)
        for job, result in zip(jobs, outcome.results, strict=True):
            if job.future is not None and not job.future.done():
                if isinstance(result, UnfinishedError):
                    self._enqueue(job)
                elif isinstance(result, ApiError | NotOwnerError):
                    job.future.set_exception(result)
                else:
                    job.future.set_result(result)
