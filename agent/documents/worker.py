"""The storage thread. It owns the replica, and commits all writes that are waiting in one transaction."""

import asyncio
import threading
import time
import traceback
from collections.abc import Callable
from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import Any, Final, NamedTuple, TypeVar

from agent.core.crdt.editor import EditError
from agent.core.replication.clock import CausalClock
from agent.core.replication.roster import KnownReplica
from agent.documents.cache import DocumentKey
from agent.documents.replica import Replica
from agent.documents.replication.replicator import Replicator
from agent.documents.stats import DocumentStats
from agent.documents.storage.database import StorageError
from agent.runtime.api.errors import NO, UNKNOWN, ApiError

T = TypeVar("T")
GROUP_MAX: Final = 256
QUEUE_MAX: Final = 10_000
EDIT_STATUS: Final = {"bad_request": 400, "too_large": 413, "idempotency_mismatch": 422, "full": 507}


class Job(NamedTuple):
    run: Callable[[], object]
    writes: bool
    future: "asyncio.Future[Any] | None"


class Committed(NamedTuple):
    """The replica's state after a transaction, as the event loop may see it."""

    clocks: dict[str, CausalClock]
    replicas: list[KnownReplica]
    changed: set[DocumentKey] | None
    messages: list[tuple[str, bytes]]


class StorageWorker:
    """`on_commit` and `on_failure` run on the event loop, before the futures of their transaction resolve."""

    def __init__(
        self,
        replica: Replica,
        replicator: Replicator,
        stats: DocumentStats,
        on_commit: Callable[[Committed], None],
        on_failure: Callable[[str], None],
    ) -> None:
        self._replica = replica
        self._replicator = replicator
        self._stats = stats
        self._on_commit = on_commit
        self._on_failure = on_failure
        self._loop = asyncio.get_running_loop()
        self._queue: SimpleQueue[Job] = SimpleQueue()
        self._stopping = False
        self._thread = threading.Thread(target=self._run, name="documents", daemon=True)
        self._thread.start()

    @property
    def is_busy(self) -> bool:
        return self._queue.qsize() >= QUEUE_MAX

    def submit(self, run: Callable[[], T], *, writes: bool = False) -> "asyncio.Future[T]":
        """The future resolves after the commit, or fails with ApiError."""
        if self._stopping:
            raise ApiError(503, "stopped", "the agent is stopping", NO)
        if self.is_busy:
            raise ApiError(429, "busy", f"{QUEUE_MAX} document operations are already waiting for storage", NO)
        future: asyncio.Future[T] = self._loop.create_future()
        self._queue.put(Job(run, writes, future))
        return future

    def post(self, run: Callable[[], object], *, writes: bool) -> None:
        """Run a job without waiting for it."""
        self._queue.put(Job(run, writes, None))

    async def stop(self) -> None:
        self._stopping = True
        self.post(lambda: None, writes=False)
        await asyncio.to_thread(self._thread.join, 5.0)

    def _run(self) -> None:
        while not (self._stopping and self._queue.empty()):
            jobs: list[Job] = []
            with suppress(Empty):
                jobs.append(self._queue.get(block=not self._replicator.has_work))
                while len(jobs) < GROUP_MAX:
                    jobs.append(self._queue.get_nowait())
            # Reads go first and separately: they need not wait for the disk, and still work when it is full.
            if reads := [job for job in jobs if not job.writes]:
                self._transact(reads, writes=False)
            if len(reads) < len(jobs) or not jobs:
                self._transact([job for job in jobs if job.writes], writes=True)
        with suppress(StorageError):
            self._replicator.release()
        self._replica.database.close()

    def _transact(self, jobs: list[Job], *, writes: bool) -> None:
        replica = self._replica
        applied = NO
        outcome: Committed | str
        try:
            if not replica.is_open:
                replica.open()
            if writes:
                results = [_attempt(job) for job in jobs]
                applied = UNKNOWN
                replica.commit()
            else:
                with replica.reading():
                    results = [_attempt(job) for job in jobs]
            messages = self._replicator.flush()
            outcome = Committed(dict(replica.clocks), self._replicator.roster.active(), replica.changed, messages)
            replica.changed = set()
        except BaseException as error:  # includes pycrdt panics: the thread must survive, and reload its state
            replica.abort()
            self._replicator.reset()
            self._stats.storage_errors += 1
            outcome = str(error) if isinstance(error, OSError) else traceback.format_exc()
            status, code = (507, "full") if isinstance(error, StorageError) and error.full else (503, "storage_unavailable")
            results = [ApiError(status, code, f"document storage failed: {error}", applied) for _ in jobs]
        with suppress(RuntimeError):  # the loop has closed
            self._loop.call_soon_threadsafe(self._deliver, outcome, jobs, results)
        if isinstance(outcome, str):
            time.sleep(0.05)  # limits the rate of reconnection attempts

    def _deliver(self, outcome: Committed | str, jobs: list[Job], results: list[object]) -> None:
        if isinstance(outcome, str):
            self._on_failure(outcome)
        else:
            self._on_commit(outcome)
        for job, result in zip(jobs, results, strict=True):
            if job.future is not None and not job.future.done():
                if isinstance(result, ApiError):
                    job.future.set_exception(result)
                else:
                    job.future.set_result(result)


def _attempt(job: Job) -> object:
    try:
        return job.run()
    except EditError as error:
        if job.future is None:
            raise  # a replication step that stops halfway must not be committed
        return ApiError(EDIT_STATUS.get(error.code, 409), error.code, str(error), NO)
