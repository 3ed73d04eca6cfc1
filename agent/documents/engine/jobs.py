"""Runs batches of jobs on the store and its replicator. All calls block."""

import asyncio
import traceback
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from enum import Enum, auto
from types import MappingProxyType
from typing import Any, Final, NamedTuple

from agent.documents.crdt import expiry
from agent.documents.crdt.editor import EditError
from agent.documents.keys import DocumentKey
from agent.documents.migrations.migration import Migration, Step
from agent.documents.migrations.tombstones import FormerTombstones
from agent.documents.partitions import archiving
from agent.documents.partitions.partition import Partition
from agent.documents.partitions.store import PartitionedStore
from agent.documents.replication.core.clock import EMPTY, CausalClock
from agent.documents.replication.core.messages import Owners
from agent.documents.replication.core.positions import Clocks, Position
from agent.documents.replication.core.roster import KnownReplica
from agent.documents.replication.core.stability import Stability
from agent.documents.replication.partitioned import NO_OWNERS, PartitionedReplicator
from agent.documents.storage.database import (
    READ_ONLY,
    ConfigurationError,
    MergingError,
    OutdatedError,
    ReadOnlyError,
    RefusedError,
    RejectedError,
    ReopenError,
    StorageError,
)
from agent.documents.store import EXPIRY_BATCH, JOINING, RECOVERING, Changed, Environment, Need, NotOwnerError, ServerDownError, Store
from agent.runtime.api.errors import NO, UNKNOWN, ApiError

EDIT_STATUS: Final = {
    "bad_request": 400,
    "token_revoked": 401,
    "conversation_not_found": 404,
    "message_not_found": 404,
    "compare_failed": 412,
    "too_large": 413,
    "idempotency_mismatch": 422,
    "moving": 503,
    "full": 507,
}
MIGRATION_POLL_S: Final = 0.25
ISOLATION_S: Final = 0.5
"""After a failure that no single job is known to have caused, jobs run one by one for this long."""


class Collector:
    """Removes the last rows of ephemeral documents (see `documents/crdt/expiry.py`), and archives old erasure records. All calls block.

    Each replica does so on its own, without a change. A tombstone goes once it is stable and has been listed for `documents.history`.
    """

    def __init__(self, store: PartitionedStore, replicator: PartitionedReplicator) -> None:
        self._store = store
        self._replicator = replicator
        self._stability = Stability()
        self._archive_at = 0.0
        self._former = FormerTombstones(store)

    def step(self) -> bool:
        """A job of a fresh write batch. Returns whether more may be due."""
        store, replicator = self._store, self._replicator
        if not replicator.knows_roster or JOINING in store.flags or RECOVERING in store.flags or store.down:
            return False
        has_archived = self._archive_erasures()
        return self._collect_tombstones() or has_archived

    def _archive_erasures(self) -> bool:
        store = self._store
        now = store.environment.monotonic()
        if now < self._archive_at:
            return False
        has_archived = archiving.step(store)
        if not has_archived:
            self._archive_at = now + store.config.history * archiving.PAUSE_SHARE
        return has_archived

    def _collect_tombstones(self) -> bool:
        store, replicator = self._store, self._replicator
        now = store.database.now()
        self._stability.advance(replicator.roster.active(), replicator.complete_before(now), now)
        cutoff = round(min(self._stability.stable_before, now - store.config.history), 3)  # as precise as a mark
        if cutoff <= 0:
            return False
        due = store.find_by_subject(expiry.ephemeral_mark(0), expiry.ephemeral_mark(cutoff))
        due += self._former.due(cutoff)
        store.prefetch(due)
        collected = [key for key in dict.fromkeys(due) if _collect(store.owned[key.partition], key, cutoff)]
        return len(due) >= EXPIRY_BATCH and bool(collected)


def _collect(partition: Partition, key: DocumentKey, cutoff: float) -> bool:
    """Returns whether the next search will no longer find the document."""
    entries = partition.document(key).entries.values()
    gone_by = expiry.tombstones_gone_by(entries)
    if gone_by is None or gone_by > cutoff or not expiry.ends_with_tombstone(entries, partition.version(key)):
        # It has been written again. Its next deletion replaces these tombstones.
        for entry in entries:
            due_at = expiry.tombstones_gone_by([entry])
            if due_at is not None and due_at <= cutoff:
                partition.index_subject(key, entry.id, None)
        return True
    ((stored, revision),) = partition.query("SELECT stored, revision FROM $documents WHERE {scope} AND collection = ? AND id = ?", *key)
    if stored >= cutoff or not partition.is_settled(key):
        return False
    partition.forget(key, revision)
    return True


class Phase(Enum):
    READ = auto()
    RECEIVE = auto()
    """Runs at the start of a write batch, so that the batch can load and apply what it received."""
    WRITE = auto()
    ALONE = auto()


class Job(NamedTuple):
    run: Callable[[], object]
    phase: Phase
    future: asyncio.Future[Any] | None = None
    need: Need | list[Need] | None = None
    fresh: bool = False
    streamed_bytes: int = 0
    """Above 0 for a peer's replication messages, of which a batch takes only so many."""
    is_urgent: bool = False
    """It ends the wait for the next tick. See `worker.Pacer`."""

    @property
    def has_peer_changes(self) -> bool:
        """Messages without changes, such as acknowledgements, count as one byte."""
        return self.streamed_bytes > 1

    def needs(self) -> list[Need]:
        if isinstance(self.need, Need):
            return [self.need]
        return self.need or []


class UnfinishedError(Exception):
    """A job has done one step's work, and changed no document. It runs again after the jobs that are waiting."""


class JobError(Exception):
    """A job has failed after changing something, so its batch must not commit."""

    def __init__(self, job: Job, result: ApiError) -> None:
        self.job = job
        self.result = result


class State(NamedTuple):
    """The store after a commit, as the event loop may see it. Lists of clocks are by partition."""

    id: str = ""
    """Empty until the store has been opened."""
    lineage: str = ""
    id_verified: bool = False
    flags: Mapping[str, str] = MappingProxyType({})
    applied: Sequence[Clocks] = ()
    received: Sequence[Clocks] = ()
    replicas: list[KnownReplica] | None = None
    """The other replicas. None until this agent has heard from its leader."""
    replaced: Collection[str] = ()
    """The IDs of retired replicas."""
    leads: bool = False
    owned: frozenset[int] = frozenset()
    owners: Owners = NO_OWNERS
    links: Mapping[str, Owners] = MappingProxyType({})
    lease_until: float = float("inf")
    positions: Sequence[Position] = ()
    down: Mapping[int, str] = MappingProxyType({})
    """Why each of the further database servers cannot be reached."""
    merging: frozenset[str] = frozenset()
    """The collections of the snapshots that are being merged."""
    possibly_running: Sequence[KnownReplica] = ()
    """The retired replicas that may be serving on the other side of a partition."""
    batched_peers: frozenset[str] = frozenset()
    """The counterparts whose replicas have no readers, while this owner is crowded."""

    @property
    def is_open(self) -> bool:
        return bool(self.id)

    def clock(self, partition: int, collection: str) -> CausalClock:
        """What a partition has applied."""
        if not self.applied:
            return EMPTY
        return self.applied[partition].get(collection, EMPTY)

    def has_received(self, collection: str) -> bool:
        """Whether any partition has a change of the collection."""
        return any(collection in clocks for clocks in self.received)

    def changed_since(self, earlier: State) -> set[tuple[int, str]]:
        """The partitions and collections in which changes have been applied."""
        changed = set()
        for partition, (old, new) in enumerate(zip(earlier.applied, self.applied, strict=False)):
            if old is new:
                continue
            for collection, clock in new.items():
                if clock != old.get(collection):
                    changed.add((partition, collection))
        return changed


class Outcome(NamedTuple):
    results: list[object]
    """By job. ApiError and NotOwnerError stand for failures."""
    state: State | None = None
    """None if the batch failed."""
    changed: Changed | None = None
    """None: any document may have changed."""
    messages: Sequence[tuple[str, bytes]] = ()
    error: str = ""
    """Why it failed, unless repeating its jobs can be expected to work."""
    is_misconfigured: bool = False
    is_full: bool = False
    is_refused: bool = False
    """The agent must exit. `error` names the remedy."""
    migrated: float | None = None
    """While the store is being migrated, the share that is done."""


class Engine:
    """Runs batches of jobs as transactions, and recovers from their failures.

    `on_received` gets the documents whose cached values must go before a commit, since another owner may rely on that commit at once.
    """

    def __init__(self, environment: Environment, on_received: Callable[[set[DocumentKey] | None], None]) -> None:
        self._environment = environment
        self._on_received = on_received
        self.store = PartitionedStore(environment)
        self.replicator = PartitionedReplicator(self.store)
        self.migration = Migration(self.store)
        self._migration_step = Step.DONE
        self._collector = Collector(self.store, self.replicator)
        self._isolating_until = 0.0

    @property
    def idle_s(self) -> float | None:
        """How long the next batch can wait if no job arrives."""
        if self._migration_step is not Step.DONE:
            return 0.0 if self._migration_step is Step.COPYING else MIGRATION_POLL_S
        return 0.0 if self.replicator.has_work else self.next_poll_s

    @property
    def next_poll_s(self) -> float | None:
        """When to check again whether the causes of received changes have arrived. None if no change waits."""
        return self.store.next_poll_s if self.store.is_open else None

    def batches(self, jobs: list[Job]) -> Iterator[list[Job]]:
        """Reads go first and separately: they need not wait for the disk, and still work when it is full."""
        if len(jobs) > 1 and self._environment.monotonic() < self._isolating_until:
            yield from ([job] for job in jobs)
            return
        if reads := [job for job in jobs if job.phase is Phase.READ]:
            yield reads
        writes = [job for phase in (Phase.RECEIVE, Phase.WRITE) for job in jobs if job.phase is phase]
        if writes or not jobs:
            yield writes
        for job in jobs:
            if job.phase is Phase.ALONE:
                yield [job]
        if self.replicator.is_moving:
            yield [Job(self.replicator.move, Phase.ALONE)]

    def transact(self, jobs: list[Job]) -> Outcome:
        """Run one batch of `batches` and commit it. If the batch fails, the store is opened again, and unaffected jobs are retried."""
        applied = NO
        writes = not jobs or jobs[0].phase is not Phase.READ
        is_repeatable = False
        try:
            if not self.open():
                return self._migrating(len(jobs))
            if self.store.database.is_read_only and any(job.phase in (Phase.RECEIVE, Phase.WRITE) for job in jobs):
                return Outcome([ApiError(507, "full", READ_ONLY, NO) for _ in jobs], self._state(), self._take_changed())
            is_repeatable = True
            results = [job.run() for job in jobs if job.phase is Phase.RECEIVE]
            if not jobs or jobs[0].phase is not Phase.ALONE:
                needs = [need for job in jobs for need in job.needs()]
                self.store.prepare(needs, writes=writes, fresh=any(job.fresh for job in jobs))
            with nullcontext() if writes else _reading(self.store):
                results += map(self._attempt, jobs[len(results) :])
            store = self.store
            received = store.received_keys()
            if received is None or received:
                self._on_received(received)
            applied = UNKNOWN if writes else NO
            store.commit()
            is_repeatable = False
            store.end_batch()
            messages = self.replicator.flush()
            return Outcome(results, self._state(), self._take_changed(), messages)
        except BaseException as error:  # includes pycrdt panics: the thread must survive, and reload its state
            self.store.abort()
            self.replicator.reset()
            if is_repeatable and not _concerns_all_jobs(error):
                isolated = self._isolate(jobs, error)
                if isolated is not None:
                    return isolated
            return self._failure(len(jobs), error, applied)

    def _migrating(self, jobs: int) -> Outcome:
        progress = self.migration.progress
        detail = f"the document store is being converted to the current format, and {progress:.0%} is done"
        return Outcome([ApiError(503, "catching_up", detail, NO) for _ in range(jobs)], migrated=progress)

    def _take_changed(self) -> Changed | None:
        changed = self.store.changed
        self.store.changed = {}
        return changed

    def _attempt(self, job: Job) -> object:
        """The job's result or error. Raises if the batch cannot go on."""
        mutations = self.store.mutations
        try:
            return job.run()
        except (NotOwnerError, UnfinishedError) as error:
            return error
        except MergingError:
            if self.store.mutations == mutations:
                return NotOwnerError()
            self.store.hurry_merge()
            raise
        except ServerDownError as error:
            return ApiError(503, "storage_unavailable", f"document storage failed: {error}", NO)
        except EditError as error:
            if job.future is None:
                raise  # a replication step that stops halfway must not be committed
            return ApiError(EDIT_STATUS.get(error.code, 409), error.code, str(error), NO)
        except OSError:
            raise  # a statement may have failed for the rows of an earlier job
        except BaseException as error:
            result = self._internal_error(job, error)
            is_request = job.phase is Phase.READ or job.need is not None  # other jobs also change the replicator
            if is_request and self.store.mutations == mutations:
                return result
            raise JobError(job, result) from None

    def _internal_error(self, job: Job, error: BaseException) -> ApiError:
        work = next((f"a request for {need.key.label}" for need in job.needs()), "a storage job")
        self._environment.stats.record_failure(work, error)
        return ApiError(500, "internal", "the request failed; see the log of the agent that stores the document", NO)

    def _isolate(self, jobs: list[Job], error: BaseException) -> Outcome | None:
        """Fail only the job that has caused the error. None if no request can have."""
        if isinstance(error, JobError):
            return Outcome([error.result if job is error.job else NotOwnerError() for job in jobs])
        if len(jobs) > 1:
            self._isolating_until = self._environment.monotonic() + ISOLATION_S
            return Outcome([NotOwnerError() for _ in jobs])
        if jobs and jobs[0].need is not None:
            return Outcome([self._internal_error(jobs[0], error)])
        return None

    def _failure(self, jobs: int, error: BaseException, applied: str) -> Outcome:
        is_full = isinstance(error, StorageError) and error.full
        is_known_read_only = isinstance(error, ReadOnlyError) and self.store.database.is_read_only  # opening needs a write
        is_routine = isinstance(error, ReopenError) and not is_known_read_only
        if not is_routine:
            self._environment.stats.storage_errors += 1
        if is_routine or (is_full and self.store.database.release_reserve()):
            return Outcome([NotOwnerError() for _ in range(jobs)])
        status, code = (507, "full") if is_full else (503, "storage_unavailable")
        results: list[object] = [ApiError(status, code, f"document storage failed: {error}", applied) for _ in range(jobs)]
        text = str(error) if isinstance(error, OSError) else traceback.format_exc()
        is_misconfigured = isinstance(error, ConfigurationError)
        return Outcome(results, error=text, is_misconfigured=is_misconfigured, is_full=is_full, is_refused=isinstance(error, RefusedError))

    def close(self) -> None:
        self.replicator.reset()
        for database in self._environment.databases:
            database.close()

    def collect(self) -> bool:
        """Remove some tombstones of expired documents, in a fresh write batch. Returns whether more may be due."""
        return self._collector.step()

    def reopen(self) -> None:
        """A job of the phase ALONE."""
        raise ReopenError("the database has changed between read-only and writable")

    def open(self) -> bool:
        """Open the store, or else advance its migration by one step. Returns whether it is open. Every batch calls this."""
        if self.store.is_open:
            return True
        self._migration_step = Step.DONE  # a failed step is repeated only by the next job
        try:
            self.store.open()
        except OutdatedError:
            self.store.abort()
            self._migration_step = self.migration.step()
            if self._migration_step is Step.DONE:
                self.store.open()
        return self.store.is_open

    def _state(self) -> State:
        store = self.store
        replicator = self.replicator
        return State(
            store.id,
            store.lineage,
            store.id_verified,
            store.flags,
            store.applied(),
            store.received(),
            replicas=replicator.roster.active() if replicator.knows_roster else None,
            replaced=[name for name, known in replicator.roster.replicas.items() if known.progress.retired],
            leads=replicator.active,
            owned=frozenset(store.owned),
            owners=replicator.owners,
            links=replicator.links,
            lease_until=store.lease_until,
            positions=tuple(store.view.positions),
            down=store.down,
            merging=store.merging_collections(),
            possibly_running=replicator.roster.possibly_running(),
            batched_peers=replicator.batched_peers,
        )


@contextmanager
def _reading(store: Store) -> Iterator[None]:
    store.is_reading = True
    try:
        yield
    finally:
        store.is_reading = False


def _concerns_all_jobs(error: BaseException) -> bool:
    return isinstance(error, OSError) and not isinstance(error, RejectedError)
