"""The event loop's interface to the local store. Failures raise ApiError, or NotOwnerError for another agent's partition."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import batched
from random import SystemRandom
from typing import Any, Final, NamedTuple

from agent.core.clocks.vector import Vector, merge
from agent.documents import damage, queries
from agent.documents.config import COLLECTION_NAME, COLLECTION_NAME_RULE, DocumentsConfig
from agent.documents.crdt.document import Document
from agent.documents.crdt.editor import EditError, Editor
from agent.documents.crdt.entries import Change
from agent.documents.crdt.partial import Selection
from agent.documents.engine.health import StorageHealth
from agent.documents.engine.jobs import Outcome, Phase, State
from agent.documents.engine.worker import STREAMED_BYTES_MAX, StorageWorker
from agent.documents.erasure import deletion
from agent.documents.erasure.scrubbing import scrub_document
from agent.documents.hooks import StorageHooks
from agent.documents.indexes.definitions import CollectionIndex
from agent.documents.keys import DocumentKey, check_name
from agent.documents.renderings import Renderings
from agent.documents.replica import Replica, Write
from agent.documents.replication.core.messages import Owners, PartitionMessages
from agent.documents.replication.core.partitions import PARTITIONS, REPLICA_ID_LENGTH, partition_of_origin, unapplied
from agent.documents.replication.core.roster import KnownReplica
from agent.documents.replication.network import Network
from agent.documents.replication.partitioned import split_by_size
from agent.documents.residency import Residency
from agent.documents.stats import DocumentStats
from agent.documents.storage.database import Database
from agent.documents.storage.formats import FORMAT
from agent.documents.store import JOINING, Changed, Environment, Need, NotOwnerError
from agent.documents.watchers import Watchers
from agent.runtime.api.errors import NO, ApiError, bad
from agent.runtime.log import Logger

LASTING_OUTAGE_POLLS: Final = 8
VERIFY_ID_S: Final = 2.0
"""After a restart, writes wait this long for peers to verify the replica's ID, which avoids taking a new one."""
DELETION_POLL_S: Final = 0.05
DELETION_WAIT_S: Final = 60.0
MIGRATION_LOG_S: Final = 5.0
READER_S: Final = 30.0
"""How long a request counts as a reader. A change stream calls more often than this."""
_BEING_DELETED: Final = "being_deleted"


class Versioned[T](NamedTuple):
    value: T
    version: dict[str, int]
    is_new: bool = False
    """The version is a change that was just made, so it implies everything that this agent had applied before."""


def check_collection(config: DocumentsConfig, region: str, collection: str) -> str:
    if not COLLECTION_NAME.fullmatch(collection):
        raise bad("collection", collection, COLLECTION_NAME_RULE)
    if not config.allows(collection, region):
        regions = list(config.policy(collection).regions)
        detail = f"collection {collection} is restricted to {', '.join(regions)}, and this agent is in {region}"
        raise ApiError(403, "region_restricted", detail, NO, regions=regions)
    return collection


def _write_unless_deleting(key: DocumentKey, write: Write, replica: Replica) -> Change:
    if key.id and replica.store.has_removals and replica.load(key).is_being_deleted:
        raise EditError(_BEING_DELETED, "the document's former events are still being removed")
    return replica.write(key, write)


def _run_edit(key: DocumentKey, edit: Callable[[Replica], Change], replica: Replica) -> Versioned[None]:
    replica.begin()
    before = replica.log_end
    change = edit(replica)
    if replica.database.is_full and key.id:
        scrub_document(replica, key.id)  # the log would keep what was deleted
    return Versioned(None, {change.origin: change.sequence}, replica.log_end != before)


def _edit_at_home(residency: Residency, key: DocumentKey, subject: str, edit: Callable[[Replica], Change], replica: Replica) -> Change:
    residency.check_write(replica, key, subject)
    return edit(replica)


class ChangeEvent(asyncio.Event):
    before: State | None = None
    """Once set, the last state in which the document had not changed."""


class DocumentService:
    """The store as the event loop sees it.

    Reads and writes become jobs for the storage thread, through `on_replica`. Only `renderings` may answer from a cache.
    After each batch, `on_outcome` takes over the new `state`, drops the changed documents from that cache, wakes their watchers and the
    callers of `wait_for`, and sends the replicator's messages.
    """

    def __init__(
        self,
        config: DocumentsConfig,
        databases: Sequence[Database],
        agent: str,
        region: str,
        log: Logger,
        network: Network | None,
        extensions: Sequence[StorageHooks[Replica]] = (),
    ) -> None:
        self.config = config
        self.agent = agent
        self.region = region
        self.network = network
        self.databases = databases
        self.database = databases[0]
        self.now = self.database.now
        for database in databases:
            database.set_patience(patient=False)
        self.stats = DocumentStats()
        self.state = State()
        self.is_leaving = False
        """This embedded replica accepts no more requests."""
        self.others_work_until = 0.0
        """Until when another owner is taken to have a working database, by `time.monotonic`."""
        self.health = StorageHealth(databases, log)
        self._outage_polls = 0
        self.is_misconfigured = False
        """The database has refused this agent's settings ever since it started."""
        self.migrated: float | None = None
        """While the store is being migrated, the share that is done."""
        self._migration_logged_at = -MIGRATION_LOG_S
        self.on_refused: Callable[[str], None] = lambda reason: None
        """Receives the reason why this agent cannot work beside another, and so must exit."""
        self.on_owners: Callable[[Owners], None] = lambda owners: None
        self.change_listeners: list[Callable[[Changed | None, State], None]] = []
        """Each receives the documents that a commit has changed, or None for any, and the last state in which they had not."""
        self.receipt_listeners: list[Callable[[Changed | None], None]] = []
        """Each receives the documents for which a peer's changes wait. Reads must then go to storage, which applies those."""
        self.copies_are_current: Callable[[list[int]], Awaitable[bool]] | None = None
        """Whether an external index has followed the partitions' changes, and so their erasures."""
        self.residency: Residency | None = None
        """Set if this cluster is a cell."""
        self.writes_before_move: Callable[[DocumentKey], list[Write]] = lambda key: []
        """Returns the writes that store what a document has only in memory, before it leaves the cell."""
        self.is_crowded: Callable[[], bool] = lambda: False
        """Whether so many users are active that another write will come soon. Only then does anything wait to share a commit."""
        self.log = log
        self._loop = asyncio.get_running_loop()
        self._verify_deadline = self._loop.time() + VERIFY_ID_S
        self._conditions: dict[asyncio.Event, Callable[[], bool]] = {}
        self._watchers: Watchers[ChangeEvent] = Watchers()
        environment = Environment(databases, config, agent, region, SystemRandom(), time.time, self.stats, extensions=extensions)
        self.worker = StorageWorker(environment, self, self.health)
        self.renderings = Renderings(self.worker, config.cache // 4, lambda: self._may_use_memory)
        if network is not None:
            network.on_message = self._on_message

    # -- partitions

    @property
    def shares_partitions(self) -> bool:
        return self.state.is_open and self.database.shared

    @property
    def is_cut_off(self) -> bool:
        """Whether this owner's storage fails or its lease has ended, so that other owners may have its partitions."""
        if self.health.works and time.monotonic() < self.state.lease_until:
            return False
        return self.database.shared

    @property
    def is_impaired(self) -> bool:
        return bool(self.state.down) or self.is_cut_off

    @property
    def is_replaced(self) -> bool:
        """Whether this owner has lost a database server while another has not. It then forwards its requests, as a client does."""
        return time.monotonic() < self.others_work_until and self.is_impaired

    def watch_outage(self) -> None:
        """Count how long storage has been failing. Call it once a second: a stall of this agent is then not taken for an outage."""
        is_failing = bool(self.state.down) or not self.health.works
        self._outage_polls = self._outage_polls + 1 if is_failing else 0

    def mark_if_lasting(self, error: ApiError) -> None:
        """Tell the client not to retry, if the error stems from a storage outage that no failover has ended."""
        is_lasting = self._outage_polls >= LASTING_OUTAGE_POLLS and not self.is_replaced
        if is_lasting and error.code in ("storage_unavailable", "consistency_unavailable"):
            error.more["lasting"] = True

    @property
    def partitions(self) -> range:
        return range(PARTITIONS)

    def has_lost(self, partition: int, version: Vector, seen: Vector) -> bool:
        """Whether a version covers changes beyond `seen` whose author no longer exists to send them."""
        ahead = [origin for origin, sequence in version.items() if sequence > seen.get(origin, 0)]
        authors = {origin[:REPLICA_ID_LENGTH] for origin in ahead if partition_of_origin(origin) in (None, partition)}
        return not authors <= {known.progress.replica for known in self.replicas}

    def serves(self, partition: int) -> bool:
        if self.is_leaving or self.is_replaced:
            return False
        state = self.state
        if partition in state.owned or not state.is_open:
            return True
        return state.positions[partition].server in state.down  # the request then fails with the cause

    @property
    def _may_use_memory(self) -> bool:
        """Without a lease, another agent may have taken over. If the database is down for all, none can."""
        if time.monotonic() < self.state.lease_until:
            return True
        return not self.health.works and not self.is_replaced

    @property
    def has_joined(self) -> bool:
        return self.state.is_open and JOINING not in self.state.flags

    async def wait_joined(self, deadline: float) -> None:
        """A new replica must not report that a document is missing while it may only be behind."""
        if self.migrated is not None:
            await self.wait_for(lambda: self.state.is_open, deadline)
        if not self.state.is_open:
            await self.refresh()
        if not await self.wait_for(lambda: self.has_joined, deadline):
            detail = "this replica is new or restored, and has not caught up yet; see `pilotfish documents status`"
            raise ApiError(503, "catching_up", detail, NO)

    def note_reader(self) -> None:
        """Have the other regions send their changes and broadcasts at once, for a while. Call it for each request of a client."""
        engine = self.worker.engine
        is_first = not engine.replicator.has_readers
        engine.replicator.readers_until = engine.store.environment.monotonic() + READER_S
        if is_first and self.state.links:
            self.worker.post(lambda: None, Phase.READ)

    @property
    def has_watchers(self) -> bool:
        return any(True for _ in self._watchers)

    # -- documents

    def check_collection(self, collection: str) -> str:
        return check_collection(self.config, self.region, collection)

    def key(self, collection: str, name: str) -> DocumentKey:
        return DocumentKey(self.check_collection(collection), check_name("document ID", name))

    def on_replica[T](
        self,
        partition: int,
        run: Callable[[Replica], T],
        phase: Phase = Phase.READ,
        need: Need | list[Need] | None = None,
        *,
        fresh: bool = False,
        is_urgent: bool = False,
        can_wait: bool = False,
    ) -> asyncio.Future[T]:
        """Run a job on the storage thread. `Write` explains the last two options."""
        if self.is_leaving:
            raise NotOwnerError

        def job() -> T:
            return run(self.worker.engine.store.replica(partition))

        self._keep_order(phase, need)
        return self.worker.submit(job, phase, need, fresh=fresh, is_urgent=is_urgent, is_deferred=can_wait and self.is_crowded())

    def on_replicas[T](
        self,
        partitions: Sequence[int],
        run: Callable[[list[Replica]], T],
        phase: Phase = Phase.READ,
        need: list[Need] | None = None,
        *,
        fresh: bool = False,
    ) -> asyncio.Future[T]:
        """Run one job for several partitions. It receives their replicas in the same order."""
        self._keep_order(phase, need)
        return self.worker.submit(lambda: run(list(map(self.worker.engine.store.replica, partitions))), phase, need, fresh=fresh)

    def _keep_order(self, phase: Phase, need: Need | list[Need] | None) -> None:
        """Only the store's upkeep may overtake deferred writes. The worker sees to the jobs that name a document."""
        if phase is Phase.WRITE and need is None:
            self.worker.release_deferred()

    def index_of(self, collection: str) -> CollectionIndex[Replica] | None:
        """The object that maintains the collection's terms. The storage thread calls it."""
        return self.worker.engine.store.indexes.get(collection)

    async def inspect[T](self, key: DocumentKey, view: Callable[[Document], T], selection: Selection | None = None) -> Versioned[T]:
        """Run `view` on the storage thread. With a `selection`, the document may be partial."""

        def run(replica: Replica) -> Versioned[T]:
            if selection is None:
                value = view(replica.document(key))
            else:
                value = replica.inspect(key, view)
            return Versioned(value, replica.version(key))

        return await self.on_replica(key.partition, run, need=Need(key, selection))

    async def inspect_each[T](
        self,
        keys: Sequence[DocumentKey],
        view: Callable[[Replica, DocumentKey], T],
        selection: Selection | None = None,
        *,
        if_damaged: Callable[[DocumentKey], T] | None = None,
    ) -> Versioned[list[T]]:
        """Run `view` for documents of partitions that this agent serves, loading a bounded number at a time.

        `if_damaged` supplies the result for a document that cannot be decoded, which otherwise fails the call.
        """

        def inspect(key: DocumentKey) -> tuple[T, dict[str, int]]:
            replica = self.worker.engine.store.replica(key.partition)
            try:
                return view(replica, key), replica.version(key)
            except damage.DAMAGE as error:
                if if_damaged is None:
                    raise
                damage.report(replica, key, error)
                return if_damaged(key), {}

        def run(chunk: Sequence[DocumentKey]) -> list[tuple[T, dict[str, int]]]:
            return [inspect(key) for key in chunk]

        found: list[tuple[T, dict[str, int]]] = []
        for chunk in batched(keys, queries.PREFETCH_DOCUMENTS, strict=False):
            found += await self.worker.submit(partial(run, chunk), need=[Need(key, selection) for key in chunk])
        values = [value for value, _ in found]
        versions = [version for _, version in found]
        return Versioned(values, merge(*versions))

    async def read(self, key: DocumentKey) -> Versioned[queries.Rendered]:
        rendering = await self.renderings.read(key)
        return Versioned(rendering.document, rendering.version)

    async def write(self, key: DocumentKey, write: Write, partition: int | None = None) -> Versioned[None]:
        """Commit a write, and return once it is durable. It waits while the document is being deleted."""
        if write.edit is Editor.delete:
            return await self.transact(key, partial(deletion.delete, key=key, write=write), Need(key, Selection(), write.request))
        deadline = self._loop.time() + DELETION_WAIT_S
        await self.wait_verified()
        edit = partial(_write_unless_deleting, key, write)
        need = Need(key, write.selection, write.request) if key.id else None
        while True:
            try:
                return await self._submit_edit(
                    key, edit, need, partition, write.subject, is_urgent=write.is_urgent, can_wait=write.can_wait
                )
            except ApiError as error:
                if error.code != _BEING_DELETED or self._loop.time() > deadline:
                    raise
            await asyncio.sleep(DELETION_POLL_S)

    async def transact(
        self,
        key: DocumentKey,
        edit: Callable[[Replica], Change],
        need: Need | list[Need] | None,
        partition: int | None = None,
        *,
        can_wait: bool = False,
    ) -> Versioned[None]:
        """Commit the writes that `edit` makes to one collection in the key's partition. It returns the last change."""
        await self.wait_verified()
        return await self._submit_edit(key, edit, need, partition, can_wait=can_wait)

    def _submit_edit(
        self,
        key: DocumentKey,
        edit: Callable[[Replica], Change],
        need: Need | list[Need] | None,
        partition: int | None,
        subject: str = "",
        *,
        is_urgent: bool = False,
        can_wait: bool = False,
    ) -> asyncio.Future[Versioned[None]]:
        self.note_reader()
        if self.residency is not None:
            edit = partial(_edit_at_home, self.residency, key, subject, edit)
            if isinstance(need, Need):
                need = [need, *self.residency.needs_of_check(key, subject)]
        if partition is None:
            partition = key.partition
        run = partial(_run_edit, key, edit)
        return self.on_replica(partition, run, Phase.WRITE, need, fresh=True, is_urgent=is_urgent, can_wait=can_wait)

    async def wait_verified(self) -> None:
        """After a restart, wait up to two seconds for peers to confirm this replica's ID. Call before a write."""
        if not self.state.id_verified:
            await self.wait_for(lambda: self.state.id_verified, self._verify_deadline)

    async def refresh(self) -> None:
        """Catch up with the other agents that share the database, and apply the changes that are ready."""
        await self.worker.submit(lambda: None, fresh=True)

    def unapplied(self, collection: str, version: Vector) -> dict[str, int]:
        """The part of a version that this replica is not known to have applied."""
        state = self.state
        missing = unapplied(state.applied, collection, version)
        if missing and self.shares_partitions and time.monotonic() < state.lease_until:
            return {origin: sequence for origin, sequence in missing.items() if not self._next_batch_sees(origin)}
        return missing

    def _next_batch_sees(self, origin: str) -> bool:
        """Another owner of this replica reveals a change of its own only after the commit, and every batch reads the first server."""
        state = self.state
        partition = partition_of_origin(origin)
        if partition is None or origin[:REPLICA_ID_LENGTH] != state.id:
            return False
        return partition not in state.owned and state.positions[partition].server == 0

    @contextmanager
    def watching(self, *keys: DocumentKey, is_prefix: bool = False) -> Iterator[ChangeEvent]:
        """An event that is set when one of the documents may have changed. With `is_prefix`, any whose ID starts with a key's."""
        self.note_reader()
        changed = ChangeEvent()
        cancels = [self._watchers.add(key, changed, is_prefix=is_prefix) for key in keys]
        try:
            yield changed
        finally:
            for cancel in cancels:
                cancel()

    async def wait_for(self, condition: Callable[[], bool], deadline: float | None) -> bool:
        """Wait for a condition on `state`. False if the event loop's time reaches `deadline` first."""
        if condition():
            return True
        met = asyncio.Event()
        self._conditions[met] = condition
        try:
            async with asyncio.timeout_at(deadline):
                return await met.wait()
        except TimeoutError:
            return False
        finally:
            del self._conditions[met]

    @property
    def replicas(self) -> list[KnownReplica]:
        """The other replicas."""
        return self.state.replicas or []

    @property
    def living_ids(self) -> set[str]:
        """The current IDs of this replica and the others."""
        return {self.state.id, *(other.progress.replica for other in self.replicas)}

    def known_replica_ids(self) -> set[str]:
        """Of this replica, of the others, and of all whose writes it holds."""
        state = self.state
        clocks = [clock for by_collection in state.received for clock in by_collection.values()]
        writers = {origin[:REPLICA_ID_LENGTH] for clock in clocks for origin in clock.seen}
        return {*self.living_ids, *state.replaced, *writers}

    @property
    def regions(self) -> set[str]:
        """Those with a replica, including this one."""
        return {self.region, *(known.progress.region for known in self.replicas)}

    @property
    def storage_error(self) -> str:
        return self.health.error or "; ".join(self.state.down.values())

    # -- events

    def _on_message(self, peer: str, message: Any) -> None:
        if not self.state.is_open or self.worker.is_busy or self.database.is_full:
            return  # the next heartbeat reveals a dropped message
        pieces = split_by_size(message, STREAMED_BYTES_MAX) if isinstance(message, PartitionMessages) else [(message, 0)]
        for piece, size in pieces:
            self.worker.post(partial(self.worker.engine.replicator.receive, peer, piece), Phase.RECEIVE, size)

    def on_received(self, keys: Collection[DocumentKey] | None) -> None:
        """Invalidate the documents for which a batch is about to commit a peer's changes, or with None all."""
        self._invalidate(keys)
        for listener in self.receipt_listeners:
            listener(None if keys is None else dict.fromkeys(keys))

    def _invalidate(self, keys: Collection[DocumentKey] | None, before: State | None = None) -> None:
        """Drop the cached values of these documents, or of all, and wake their watchers."""
        self.renderings.invalidate(keys)
        events = self._watchers if keys is None else [event for key in keys for event in self._watchers.of(key)]
        for event in events:
            event.before = event.before or before or self.state
            event.set()

    def on_outcome(self, outcome: Outcome) -> None:
        self.is_misconfigured = outcome.is_misconfigured and not self.state.is_open
        if outcome.migrated is not None:
            self._note_migration(outcome.migrated)
        elif outcome.is_refused:
            self.on_refused(outcome.error)
        elif outcome.state is not None:
            if self.migrated is not None:
                self.migrated = None
                self.log.info("documents_upgraded", format=FORMAT)
            self.health.on_batch("")
            self._on_commit(outcome.state, outcome.changed, outcome.messages)
        elif outcome.error:
            self.health.on_batch(outcome.error, is_full=outcome.is_full)
        else:
            self._invalidate(None)
            self._announce(None, self.state)

    def _note_migration(self, share: float) -> None:
        self.migrated = share
        self.health.on_batch("")
        if self._loop.time() - self._migration_logged_at >= MIGRATION_LOG_S:
            self._migration_logged_at = self._loop.time()
            self.log.info("documents_upgrading", done=share, text=f"converting the document store to format {FORMAT}: {share:.0%} done")

    def _announce(self, changed: Changed | None, before: State) -> None:
        for listener in self.change_listeners:
            listener(changed, before)

    def _on_commit(self, state: State, changed: Changed | None, messages: Sequence[tuple[str, bytes]]) -> None:
        earlier = self.state
        self.state = state
        if state.owned and not earlier.owned:
            self.others_work_until = 0.0  # it was learned before this owner's database worked, so it says nothing about the next outage
        if self.network is not None:
            for peer, message in messages:
                self.network.send(peer, message)
            if messages:
                self.network.transport.flush()
            if (state.links, state.owned) != (earlier.links, earlier.owned):
                counterparts = ((link.names[number], link) for link in state.links.values() for number in state.owned)
                addresses = {name: link.addresses[name] for name, link in counterparts if name in link.addresses}
                self.network.require("streams", addresses)
        if state.owners is not earlier.owners:
            self.on_owners(state.owners)
        self._invalidate(changed, earlier)
        self._announce(changed, earlier)
        for met, condition in self._conditions.items():
            if condition():
                met.set()
