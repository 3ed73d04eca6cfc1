"""Documents with their causal clocks and one change log: one partition, as the jobs of a batch see it. All calls block."""

import heapq
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from msgspec.msgpack import Decoder, encode

from agent.core.clocks.hybrid import make, physical_ms
from agent.core.clocks.vector import Vector
from agent.documents.cache import DocumentCache
from agent.documents.crdt import expiry
from agent.documents.crdt.document import Document
from agent.documents.crdt.editor import EditError, Editor
from agent.documents.crdt.entries import Change, Entry, EntryId, Kind
from agent.documents.crdt.partial import DUPLICATES_MAX, IncompleteError, Selection, duplicates_of
from agent.documents.crdt.render import count_conflicts
from agent.documents.crdt.repeats import Repeat
from agent.documents.edits import edit_of
from agent.documents.keys import DocumentKey
from agent.documents.replication.core.clock import EMPTY, CausalClock
from agent.documents.replication.core.inbox import Inbox
from agent.documents.replication.core.messages import DocumentState, SnapshotEnd
from agent.documents.replication.core.partitions import origin_of, qualify
from agent.documents.replication.core.positions import Clocks, Cut, IndexState, Position
from agent.documents.storage.batches import Term
from agent.documents.storage.database import Database, Row, StorageError
from agent.documents.store import SKEW_MAX_S, Store
from agent.documents.stored_names import FlagPrefix, InternalCollection, RequestPrefix, SubjectPrefix
from agent.runtime.compiled import mypyc_attr

ERASURES: Final = InternalCollection.ERASURES
FENCES: Final = InternalCollection.FENCES
SEVERAL_SUBJECTS: Final = SubjectPrefix.SEVERAL
"""Stands in the change log's index for the subjects of a change that has more than one."""
HINTS_MAX: Final = 64
COLLECTIONS_MAX: Final = 256
CHANGE_BYTES_MAX: Final = 7 * 1024 * 1024
"""A change must fit one record of the peer transport."""
INDEX_BYTES_PER_ENTRY: Final = 1200
REMOVED_EVENTS_MAX: Final = 256
INBOX_BYTES_WANTED: Final = 512 * 1024
REPEAT_CHANGES_MAX: Final = 1000
"""How many of a document's latest changes are searched for the writes that a repeated one has replaced."""

decode_entry = Decoder(Entry).decode
decode_change = Decoder(Change).decode
decode_version = Decoder(dict[str, int]).decode


class Write(NamedTuple):
    edit: Callable[[Editor], object]
    subject: str = ""
    request: str = ""
    """The idempotency key."""
    fingerprint: bytes = b""
    selection: Selection | None = None
    """The events that the edit expects to need. None: all."""
    stamp: int | None = None
    """In place of the wall clock."""
    unlimited: bool = False
    """The document may grow beyond `document_bytes_max`."""
    guard: Callable[[Replica], None] | None = None
    """Raises EditError to refuse the write."""
    repeated_removes: Sequence[EntryId] = ()
    """Entries that are gone here, and that the change removes at other replicas."""
    is_urgent: bool = False
    """A user's first token waits for it, so it does not wait for other writes to share its commit."""
    can_wait: bool = False
    """No user is waiting to see it, so on a crowded owner it joins the next write's commit."""

    def guarded_by(self, guard: Callable[[Replica], None] | None) -> Write:
        """The write with a further guard."""
        first = self.guard
        if first is None or guard is None:
            return self._replace(guard=first or guard)
        return self._replace(guard=partial(_check_both, first, guard))


class Draft(NamedTuple):
    """A local change that has yet to be logged."""

    editor: Editor
    change: Change
    data: bytes


def _check_both(first: Callable[[Replica], None], second: Callable[[Replica], None], replica: Replica) -> None:
    first(replica)
    second(replica)


def memory_size(document: Document) -> int:
    return document.size + INDEX_BYTES_PER_ENTRY * (len(document.entries) + 1)


def may_repeat(change: Change) -> bool:
    """Whether another replica may have run the change's request too."""
    return bool(change.request) and not change.request.startswith(RequestPrefix.UNDO)


@mypyc_attr(allow_interpreted_subclasses=True)
class Replica(ABC):
    """Applies changes to documents, and logs them for other replicas.

    A local `write` turns an edit into a `Change` that names its causes, `_record` logs it, and `_apply` follows. A peer's change enters
    through `accept`, and reaches `_apply` once its causes have. Then `_update` saves the document, and `_derive` updates the indexes and
    notifies the watchers. `Partition` supplies the storage.

    Statements put `$` before table names. `{scope}` selects this part's rows, and `{part}` starts the values of a new one.
    """

    def __init__(self, store: Store, database: Database, partition: int, position: Position) -> None:
        self.store = store
        self.config = store.config
        self.database = database
        self.partition = partition
        self.erasing: dict[str, Iterator[int] | None] = {}
        """The subjects whose erasure continues in later batches, each with its remaining work once that has started."""
        self.revision = position.revision
        """Numbers document updates in the order of their application."""
        self.clocks: Clocks = dict(position.applied)
        """What has been applied."""
        self.received: Clocks = dict(position.received())
        """What is in the log or has been applied."""
        self.log_end = position.log_end
        self._recent: list[tuple[int, bytes, Change]] = []
        """The end of the log, from which senders that keep up are served."""
        self.inbox = Inbox()
        self.snapshots = list(position.snapshots)
        self.installs = 0
        """The number of snapshots installed, whose changes the log lacks."""
        self.merged_at = position.merged_at
        """The wall time at which the last one was."""
        self.collected = position.collected
        """By collection, the highest revision of a deletion whose tombstone has been removed."""
        self.hints: DocumentCache[Any] = DocumentCache(HINTS_MAX)
        """What an application has learned about documents, and keeps right in `CollectionIndex.on_update`."""

    # -- storage

    def sql(self, statement: str) -> str:
        """Fill in this replica's tables and scope."""
        with_tables = statement.replace("$", "@partition_")
        return with_tables.format(scope=f"part = {self.partition}", part=f"{self.partition}, ")

    @abstractmethod
    def query(self, statement: str, *parameters: object) -> list[Row]:
        """Run a statement that also sees the current batch's writes."""

    @abstractmethod
    def execute(self, statement: str, *parameters: object) -> None: ...

    @abstractmethod
    def begin(self) -> None:
        """Join the batch's transaction. Call it before the first change."""

    @abstractmethod
    def document(self, key: DocumentKey) -> Document:
        """The whole document."""

    def inspect[T](self, key: DocumentKey, view: Callable[[Document], T]) -> T:
        """Run `view` on as much of the document as the batch has loaded, and again on all of it if that is not enough."""
        try:
            return view(self._partial(key))
        except IncompleteError:
            return view(self.document(key))

    @abstractmethod
    def _partial(self, key: DocumentKey) -> Document: ...

    @abstractmethod
    def load(self, key: DocumentKey, selection: Selection | None = None) -> Document:
        """The document with at least the selected events. It replaces the one that an earlier call has returned."""

    @abstractmethod
    def substitute(self, key: DocumentKey, document: Document | None) -> None:
        """Use this in place of the stored document, or with None read that again."""

    def can_load_in_parts(self, document: Document) -> bool:
        return len(duplicates_of(document)) <= DUPLICATES_MAX

    def events_before(self, key: DocumentKey, event: Entry, count: int) -> list[list[Entry]]:
        """The entries of the events that precede one in its log, oldest first."""
        log = self.document(key).field(event.path)
        preceding = (other for other in log.events() if other.order() < event.order())
        earlier = heapq.nlargest(count, preceding, Entry.order)
        return [log.entries(Kind.LOG, other.key) for other in reversed(earlier)]

    def events_after(self, key: DocumentKey, event: Entry, count: int) -> list[list[Entry]]:
        """The entries of the events that follow one in its log, oldest first."""
        log = self.document(key).field(event.path)
        following = (other for other in log.events() if other.order() > event.order())
        later = heapq.nsmallest(count, following, Entry.order)
        return [log.entries(Kind.LOG, other.key) for other in later]

    def version(self, key: DocumentKey) -> dict[str, int]:
        """The heads when the document last changed here. A replica that has them has this state, or a later one."""
        rows = self.query("SELECT version FROM $documents WHERE {scope} AND collection = ? AND id = ?", *key)
        return decode_version(rows[0][0]) if rows else {}

    def is_settled(self, key: DocumentKey) -> bool:
        """Whether the document can change only through a later batch of this agent, so that its value may be cached."""
        return not self.snapshots and key not in self.inbox.documents

    def changes_of_request(self, key: DocumentKey, request: str) -> list[Change]:
        """The document's logged changes with this idempotency key."""
        rows = self.query("SELECT data FROM $changes WHERE {scope} AND document = ? AND request = ?", key.id, request)
        changes = (decode_change(data) for (data,) in rows)
        return [change for change in changes if change.collection == key.collection]

    @abstractmethod
    def _save(self, key: DocumentKey, document: Document, added: list[Entry], removed: list[EntryId], conflicts: int) -> None: ...

    @abstractmethod
    def _record(self, change: Change, data: bytes) -> None:
        """Log a change of this replica."""

    def keep_hint(self, key: DocumentKey, hint: object) -> None:
        self.hints.put(key, hint, 1)

    # -- secondary indexes

    def index_subject(self, key: DocumentKey, entry_id: EntryId, subject: str | None) -> None:
        """Set the subject under which this replica finds a stored entry. The entry itself does not change."""
        entry = "collection = ? AND document = ? AND origin = ? AND sequence = ? AND item = ?"
        self.execute(f"UPDATE $entries SET subject = ? WHERE {{scope}} AND {entry}", subject, *key, *entry_id)

    @abstractmethod
    def set_terms(self, key: DocumentKey, terms: list[Term]) -> None: ...

    @abstractmethod
    def index_states(self) -> dict[str, IndexState]:
        """By collection. Includes every collection that may have terms."""

    @abstractmethod
    def set_index_state(self, collection: str, state: IndexState | None) -> None: ...

    # -- replication

    @property
    def origin(self) -> str:
        return origin_of(self.store.id, self.partition)

    @property
    def waiting_from(self) -> int:
        """The log position from which changes may not have been applied yet."""
        return self.inbox.start or self.log_end + 1

    @property
    def congestion(self) -> float:
        """The size of the changes that wait for their causes, as a multiple of what is wanted."""
        return self.inbox.size / INBOX_BYTES_WANTED

    @property
    def is_installing(self) -> bool:
        """Whether some documents are ahead of the clocks, because a snapshot is being installed in steps."""
        return bool(self.snapshots) and self.snapshots[0].is_installing

    @property
    @abstractmethod
    def is_merging(self) -> bool:
        """Whether a snapshot is being installed, or waits only for its turn."""

    @abstractmethod
    def check_merged(self, key: DocumentKey | None = None) -> None:
        """Raise MergingError if a snapshot is changing the document, or with None any."""

    def has_in_memory(self, after: int) -> bool:
        """Whether `read_log` needs no statement."""
        return bool(self._recent) and after + 1 >= self._recent[0][0]

    def clock(self, collection: str) -> CausalClock:
        return self.clocks.get(collection, EMPTY)

    def qualify(self, origin: str) -> str:
        """An origin's name in the vectors of the whole replica."""
        return next(iter(qualify({origin: 0}, self.partition)))

    def read_log(self, after: int, limit: int) -> Sequence[tuple[int, bytes | None, Change | None]]:
        """Positions, with the change if it is in memory. The data of large ones is left out, to bound memory."""
        if self.has_in_memory(after):
            start = after + 1 - self._recent[0][0]
            return self._recent[start : start + limit]
        select = "SELECT revision, CASE WHEN length(data) < 16384 THEN data END, NULL FROM $changes WHERE {scope} AND revision > ?"
        return self.query(select + " ORDER BY revision LIMIT ?", after, limit)

    def rewrite_change(self, position: int, data: bytes) -> None:
        self.execute("UPDATE $changes SET data = ? WHERE {scope} AND revision = ?", data, position)
        self._recent = []

    @abstractmethod
    def accept(self, change: Change, data: bytes) -> None:
        """Take a peer's change that follows the received clock. `data` is its encoding in the peer's log."""

    @abstractmethod
    def apply_received(self) -> None:
        """Apply the accepted changes that wait only for other partitions."""

    @abstractmethod
    def accept_snapshot(self, end: SnapshotEnd, chunks: list[int]) -> None:
        """Take a peer's snapshot, whose chunks have been stored."""

    @abstractmethod
    def cut(self, reader: Database) -> Cut | None:
        """The state that a new read transaction sees, or None if no snapshot can be read from it. Any thread may call this."""

    @abstractmethod
    def causes_of(self, cut: Cut) -> dict[str, dict[str, int]]:
        """By collection, what the other partitions must have received before a peer may install a snapshot of the cut."""

    @abstractmethod
    def on_erasure(self, subject: str, before: Vector) -> None:
        """The subject's erasure record has changed. `before` covers the requests that it already had."""

    @abstractmethod
    def due_for_erasure(self, key: DocumentKey, document: Document) -> list[Entry]:
        """The entries that the erasures in `erasing` have yet to remove, and that a write could mix with new data."""

    # -- writes

    def write(self, key: DocumentKey, write: Write) -> Change:
        """Make a local change, or return the earlier one with the same idempotency key. EditError leaves everything unchanged."""
        if key.id:
            self.check_merged(key)
        self.begin()
        collection = key.collection
        store = self.store
        if write.request and (earlier := self._earlier_change(key, write)) is not None:
            return earlier
        if write.guard is not None:
            write.guard(self)
        if collection not in self.clocks:
            self._check_new_collection(collection)
        if not store.id_verified:
            store.change_identity()
        if key.id and write.stamp is None:
            self.expire(key)
        origin = self.origin
        sequence = self.received.get(collection, EMPTY).seen.get(origin, 0) + 1

        def edit(document: Document) -> Draft:
            size = document.size
            was_being_deleted = document.is_being_deleted
            # Stamps order the writes of one document. A fast clock therefore cannot affect any other.
            stamp = max(document.stamp + 1, write.stamp or store.stamp_now())
            owns_document = key.is_named_for(write.subject) and self.config.policy(collection).named_for_users is not False
            with Editor(document, origin, sequence, stamp, write.subject, owns_document=owns_document) as editor:
                editor.gone_by = self._gone_by(key, document)
                editor.is_cut_off = store.is_cut_off
                if self.erasing:
                    for due in self.due_for_erasure(key, document):
                        editor.due_for_erasure.setdefault(due.path, []).append(due)
                if document.expiries and not document.exists:
                    editor.expire_at(None)  # left from fields that have been removed or erased
                write.edit(editor)
                if document.size > size and any(entry.path for entry in editor.adds.values()):
                    self._check_growth(collection, write, document.size)
                is_part_of_deletion = was_being_deleted or document.is_being_deleted
                change = self._change_of(key, write, editor, sequence, is_part_of_deletion=is_part_of_deletion)
                data = encode(change)
                if len(data) > CHANGE_BYTES_MAX:
                    raise EditError("too_large", f"one update may change at most {CHANGE_BYTES_MAX} bytes")
                if key.id and not write.repeated_removes:
                    editor.keep_if_final()
            return Draft(editor, change, data)

        editor, change, data = self.inspect(key, edit) if key.id else edit(Document())
        dependents = self._dependents(key) if editor.deletes_document else ()
        store.mutations += 1
        self._record(change, data)
        self._apply(change, editor.document if editor.is_kept else None)
        for dependent in dependents:
            self.write(dependent, Write(Editor.delete, stamp=write.stamp))
        return change

    def _change_of(self, key: DocumentKey, write: Write, editor: Editor, sequence: int, *, is_part_of_deletion: bool) -> Change:
        removed_events = [entry.key for entry in editor.removes.values() if entry.kind == Kind.LOG]
        lists_events = len(removed_events) <= REMOVED_EVENTS_MAX and not write.repeated_removes and not is_part_of_deletion
        return Change(
            *key,
            self.origin,
            sequence,
            self.clock(key.collection).heads,
            editor.stamp,
            self.store.environment.wall_time(),
            list(editor.adds.values()),
            [*editor.removes, *write.repeated_removes],
            write.request,
            write.fingerprint,
            self._dependencies(key.collection),
            editor.effects if write.request else [],
            removed_events if lists_events else None,
        )

    def _dependents(self, key: DocumentKey) -> Sequence[DocumentKey]:
        """The documents that a deletion takes along. If one must wait for a snapshot, it raises before anything changes."""
        dependents = [one for extension in self.store.extensions for one in extension.dependents(self, key)]
        for dependent in dependents:
            self.check_merged(dependent)
        return dependents

    def _earlier_change(self, key: DocumentKey, write: Write) -> Change | None:
        """The change that an earlier request with the same idempotency key made."""
        changes = self.changes_of_request(key, write.request)
        if not changes:
            return None
        if changes[0].fingerprint != write.fingerprint:
            raise EditError("idempotency_mismatch", "this Idempotency-Key was already used for a different request")
        return changes[0]

    def _check_new_collection(self, collection: str) -> None:
        if collection.startswith("_"):
            return
        collections = {name for clocks in self.store.received() for name in clocks}
        if collection not in collections and len(collections) >= COLLECTIONS_MAX:
            raise EditError("full", f"the limit of {COLLECTIONS_MAX} collections is reached")

    def _check_growth(self, collection: str, write: Write, new_size: int) -> None:
        """Refuse a write that enlarges a document beyond its limit, or while the volume is full."""
        is_essential = collection == ERASURES or write.request.startswith(RequestPrefix.UNDO)
        if self.database.is_full and not is_essential:
            raise EditError("full", "the document volume is full; deleting documents and fields still works")
        limit = self.config.document_bytes_max
        if new_size > limit and not write.unlimited:
            raise EditError("too_large", f"the document would exceed documents.document_bytes_max, {limit}")

    def _gone_by(self, key: DocumentKey, document: Document) -> float | None:
        """When every earlier version of the document has expired. None if one had no time to live, or a webhook must report its end."""
        lives_forever = document.exists and not document.expiries
        if not key.id or lives_forever or key.collection in self.store.followed_collections:
            return None
        if document.expiries:
            return expiry.latest_mark(entry.key for entry in document.expiries.values())
        version = self.version(key)
        if version and not expiry.ends_with_tombstone(document.entries.values(), version):
            return None
        return expiry.tombstones_gone_by(document.entries.values())

    def expire(self, key: DocumentKey) -> None:
        """Delete the document if its time is up. The deletion is dated then, so it spares what other replicas have written since.

        A recovering store does this for a write once it serves. The write would otherwise join the expired document, and be lost with it.
        """
        document = self._partial(key)
        is_catching_up = FlagPrefix.RECOVERING in self.store.flags and FlagPrefix.JOINING in self.store.flags
        if (expires_at := document.expires_at) is None or is_catching_up:
            return
        if document.has_expired(self.store.environment.wall_time()):
            self.write(key, Write(partial(Editor.delete, cause=expiry.EXPIRED), stamp=make(int(expires_at * 1000))))
        elif len(document.expiries) > 1:
            replaced = sorted(document.expiries.values(), key=Entry.order)[:-1]
            self.write(key, Write(partial(Editor.drop, entries=replaced), stamp=0))

    @abstractmethod
    def _dependencies(self, collection: str) -> dict[str, int]: ...

    def _apply(self, change: Change, edited: Document | None = None) -> None:
        """Apply a change that follows the applied clock. One without a document only marks a point in the collection's history.

        `edited` is the document, if it already has the change.
        """
        key = DocumentKey(change.collection, change.document)
        self._set_clock(change.collection, self.clock(change.collection).advance(change))
        if edited is not None:
            self._update(key, edited, change.adds, change.removes, change)
        elif change.document:
            document, added, removed = self.inspect(key, lambda document: (document, *document.apply(change.adds, change.removes)))
            self._update(key, document, added, removed, change)

    def _after_remote(self, change: Change) -> None:
        """Act on a peer's change that has been applied."""
        stats = self.store.stats
        now = self.store.environment.wall_time()
        stats.write_times.append(change.time)
        if (ahead_s := min(physical_ms(change.stamp) / 1000, change.time) - now) > SKEW_MAX_S:
            stats.record_skew(f"replica {change.origin[:12]}", ahead_s)
        if change.collection == ERASURES:
            self.on_erasure(change.document, {**self.clock(ERASURES).seen, change.origin: change.sequence - 1})
        elif may_repeat(change) and self._meets_own_writes(change):
            self._undo_repeats(change)

    def _meets_own_writes(self, change: Change) -> bool:
        """Whether a peer's change is concurrent with a write of this replica, or replaces one."""
        is_concurrent = self.clock(change.collection).seen.get(self.origin, 0) > change.parents.get(self.origin, 0)
        return is_concurrent or self.origin in [origin for origin, _, _ in change.removes]

    def _undo_repeats(self, arrived: Change) -> None:
        """If several replicas have run the request of a peer's change, make the earliest run the only one."""
        key = DocumentKey(arrived.collection, arrived.document)
        seen = self.clock(key.collection).seen
        runs = [arrived]
        for run in self.changes_of_request(key, arrived.request):
            is_applied = run.sequence <= seen.get(run.origin, 0)
            if is_applied and run.origin != arrived.origin and run.fingerprint == arrived.fingerprint:
                runs.append(run)
        first, *later = sorted(runs, key=lambda run: (run.stamp, run.origin))
        for again in later:
            self._undo_repeat(key, Repeat(first, again))

    def _undo_repeat(self, key: DocumentKey, repeat: Repeat) -> None:
        select = "SELECT data FROM $changes WHERE {scope} AND document = ? AND collection = ? ORDER BY revision DESC LIMIT ?"
        changes = [decode_change(data) for (data,) in self.query(select, key.id, key.collection, REPEAT_CHANGES_MAX)]
        overwritten = list(repeat.overwritten(self.document(key), self.origin, changes))
        again = repeat.again
        is_own = again.origin == self.origin

        def undo(editor: Editor) -> None:
            if is_own:
                repeat.take_back(editor)
            stored = editor.document.entries
            editor.drop([stored[entry.id] for entry in overwritten if entry.id in stored])
            for entry in overwritten:
                editor.copy(entry)

        if is_own or overwritten:
            subject = max([effect.subject for effect in again.effects], default="")
            request = RequestPrefix.UNDO + again.request + ("" if is_own else again.origin)
            self.write(key, Write(undo, subject, request, again.fingerprint, unlimited=True))

    def join(self, collection: str, theirs: CausalClock, states: Iterable[DocumentState]) -> None:
        """Merge a snapshot of one collection into the current batch."""
        ours = self.clock(collection)
        self._set_clock(collection, ours.join(theirs))
        for state in states:
            key = DocumentKey(collection, state.document)
            document = self.document(key)
            their_ids = {*state.unchanged, *(entry.id for entry in state.entries)}
            self._update(key, document, *document.join(ours.seen, state.entries, their_ids, theirs.seen))

    def _set_clock(self, collection: str, clock: CausalClock) -> None:
        if collection not in self.clocks and collection in self.store.indexes:
            self.set_index_state(collection, IndexState(self.store.indexes[collection].signature, None))
        self.clocks[collection] = clock

    def _update(
        self, key: DocumentKey, document: Document, added: list[Entry], removed: list[EntryId], change: Change | None = None
    ) -> None:
        """Store the result of a change, or with None of a snapshot."""
        self.revision += 1
        conflicts = count_conflicts(document, self.store.resolvers.get(key.collection, {})) if document.conflicts else 0
        self._save(key, document, added, removed, conflicts)
        try:
            if not document.is_being_deleted:
                self._derive(key, document, added, removed, change)
            elif added:  # the later steps of the deletion change nothing for readers
                self.store.has_removals = True
                self._derive(key, Document(), [], removed, None)
        except StorageError:
            raise
        except Exception as error:
            is_local = change is not None and change.origin == self.origin
            if is_local and any(entry.kind != Kind.TOMBSTONE for entry in added):
                raise  # the writer learns of it. Replication and removals must go on.
            self.store.stats.record_failure(f"indexing {key.label}", error)
            self.set_terms(key, [])
            self.store.mark_changed(key)
            self.mark_for_other_owners(key)

    def _derive(self, key: DocumentKey, document: Document, added: list[Entry], removed: list[EntryId], change: Change | None) -> None:
        """Update the indexes, and tell the watchers."""
        index = self.store.indexes.get(key.collection)
        if index is not None:
            if index.covers(key.id):
                self.set_terms(key, index.terms(key.id, document))
            index.on_update(self, key, document, added, removed, change)
            if removed:
                index.on_removal(self, key, document, change)
        edit = None if change is None else edit_of(change, document, added, removed)
        if edit is not None and not all(extension.can_push(key, document, added) for extension in self.store.extensions):
            edit = None
        self.store.mark_changed(key, edit)
        self.mark_for_other_owners(key)

    @abstractmethod
    def mark_for_other_owners(self, key: DocumentKey) -> None:
        """Invalidate their copies of the document's group. A change does so by itself, but a write of index terms does not."""
