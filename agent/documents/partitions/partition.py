"""One partition, as its owner holds it."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from msgspec.msgpack import Decoder, encode
from msgspec.structs import replace

from agent.core.clocks.vector import Vector, descends
from agent.documents import damage
from agent.documents.crdt.document import Document
from agent.documents.crdt.entries import Change, Entry, EntryId
from agent.documents.crdt.partial import PartialDocument, Selection, events_of_rows, surplus
from agent.documents.erasure import archive, removal
from agent.documents.keys import DocumentKey
from agent.documents.partitions.snapshots import install, staged_keys
from agent.documents.replica import ERASURES, INDEX_BYTES_PER_ENTRY, SEVERAL_SUBJECTS, Replica, decode_change, decode_entry, memory_size
from agent.documents.replication.core.clock import EMPTY
from agent.documents.replication.core.inbox import Waiting
from agent.documents.replication.core.marks import ChangeMarks, group_of
from agent.documents.replication.core.messages import ArchiveCut, SnapshotEnd
from agent.documents.replication.core.positions import Cut, IndexState, Position, StagedSnapshot
from agent.documents.storage.batches import Term, name_hash
from agent.documents.storage.database import Database, FencedError, MergingError, ReopenError, Row, StorageError
from agent.documents.store import JOINING
from agent.documents.stored_names import RequestPrefix

if TYPE_CHECKING:
    from agent.documents.partitions.store import PartitionedStore

LOST_AFTER_S: Final = 2.0
RETRY_FAILED_S: Final = 60.0
EVENTS_CACHED_MAX: Final = 64
PARTIAL_ENTRIES_MAX: Final = 16
"""The part of a long log that a write has used stays cached up to this size. A streamed reply reads and rewrites it many times."""
UNREAD_WRITES_MAX: Final = 4
"""A long log stays cached only while something reads all of it. Otherwise appends are cheaper without it."""

_UNFINISHED_WORK: Final = (
    "SELECT stream, '' FROM $snapshot_chunks WHERE {scope} UNION SELECT 0, document FROM $terms WHERE name = ? AND {scope}"
)
"""The streams of staged snapshots, and the subjects of erasures."""
decode_position = Decoder(Position).decode


class Loaded:
    """A document in memory, with the version of its row."""

    def __init__(self, document: Document, version: dict[str, int], unread_writes: int = 0, *, is_archived: bool = False) -> None:
        self.document = document
        self.version = version
        self.unread_writes = unread_writes
        self.is_archived = is_archived
        """It is an erasure record without rows of its own."""

    def covers(self, selection: Selection | None) -> bool:
        """Whether it has the selected events, or with None all."""
        document = self.document
        if not isinstance(document, PartialDocument):
            return True
        return selection is not None and document.covers(selection)


def _current_index_states(position: Position, store: PartitionedStore) -> dict[str, IndexState]:
    """Indexes that an earlier owner defined differently must be built again. The next commit records that."""
    signatures = dict.fromkeys(position.indexes, "")
    for name, index in store.indexes.items():
        signatures[name] = index.signature
    states = {}
    for name, signature in signatures.items():
        if name in position.applied:
            stored = position.indexes.get(name)
            if stored is None or stored.signature != signature:
                stored = IndexState(signature)
            states[name] = stored
    return states


class Partition(Replica):
    """A batch changes it in memory, and collects rows at its `server`. The commit adds a new `position`, which fences other owners.

    A local change is logged and applied at once. A peer's is logged, and waits in the `inbox` until its causes have arrived in the other
    partitions. After a failed batch, the store discards this object and loads the partition again.
    """

    def __init__(self, store: PartitionedStore, partition: int, position: Position) -> None:
        self.server = store.servers[position.server]
        super().__init__(store, self.server.database, partition, position)
        self._store = store
        self.number = partition
        self.position = position
        """As last committed."""
        self.owner = position.owner
        self.server_index = position.server
        self._staged_keys: dict[int, set[DocumentKey]] = {}
        """The documents of staged snapshots, by stream. Read when a job first asks."""
        self.loaded: dict[DocumentKey, Loaded] = {}
        """The current batch's documents."""
        self.requests: dict[tuple[DocumentKey, str], list[Change]] = {}
        """The current batch's idempotency keys. Those in `checked` include the stored changes."""
        self.checked: set[tuple[DocumentKey, str]] = set()
        self._indexes = _current_index_states(position, store)
        self._erasures = position.erasures
        self._unscrubbed = set(position.unscrubbed)
        self._erased_at = position.log_end
        self._named: dict[tuple[str, str], int] = {}
        """By origin and collection, how much of the region's view this owner's changes have named as dependencies."""
        self._changed_groups: set[int] = set()
        """Those that the next position marks."""
        staged = {snapshot.end.stream for snapshot in self.snapshots}
        unfinished = self.query(_UNFINISHED_WORK, removal.UNFINISHED)
        self._orphans = {stream for stream, subject in unfinished if not subject} - staged
        self.erasing = {subject: None for _, subject in unfinished if subject}
        if position.inbox_start:
            self._load_inbox(position.inbox_start)

    def _load_inbox(self, start: int) -> None:
        select = "SELECT revision, data FROM $changes WHERE {scope} AND revision >= ? ORDER BY revision LIMIT 256"
        now = self.database.now()
        while rows := self.query(select, start):
            for position, data in rows:
                change = decode_change(data)
                if change.sequence > self.clock(change.collection).seen.get(change.origin, 0):
                    self.inbox.add(Waiting(change, position, len(data), now))
            start = rows[-1][0] + 1

    # -- batches

    def begin(self) -> None:
        if self not in self._store.dirty:
            self._store.dirty.append(self)
            self._recent = []

    def query(self, statement: str, *parameters: object) -> list[Row]:
        return self.server.query(self.sql(statement), *parameters)

    def execute(self, statement: str, *parameters: object) -> None:
        self.begin()
        self._store.mutations += 1
        self.server.execute(self.sql(statement), *parameters)

    def save_position(self) -> Position:
        """Add the position to the batch. Committing it proves that no other agent has taken over."""
        if not self.is_installing and (not self.inbox or self.inbox.start > self._erased_at):
            for subject in sorted(self._unscrubbed):
                removal.scrub_log(self, subject)
            self._unscrubbed.clear()
            if not self.erasing:
                self._erasures = self.clock(ERASURES).seen
        ahead = {name: clock for name, clock in self.received.items() if clock != self.clocks.get(name)}
        self.position = Position(
            self.position.number + 1,
            self.owner,
            self.server_index,
            self.revision,
            self.log_end,
            dict(self.clocks),
            ahead,
            self.inbox.start,
            list(self.snapshots),
            self._erasures,
            sorted(self._unscrubbed),
            self._indexes,
            self.merged_at,
            self.collected,
            self._next_marks(),
        )
        self.server.replace_position(self.number, self.position.number, encode(self.position))
        return self.position

    def mark_for_other_owners(self, key: DocumentKey) -> None:
        group = group_of(key.collection, key.id)
        if group is not None:
            self.begin()
            self._changed_groups.add(group)

    def _next_marks(self) -> ChangeMarks:
        changed = self._changed_groups
        self._changed_groups = set()
        marks = self.position.marks
        number = self.position.number + 1
        if marks is None or self.snapshots or self.position.snapshots:
            return ChangeMarks(number)
        return marks.after(number, changed) if changed else marks

    def end_batch(self) -> None:
        self.loaded.clear()
        self.requests.clear()
        self.checked.clear()

    # -- documents

    def find(self, key: DocumentKey) -> Loaded | None:
        """The batch's copy of a document, or else a whole one from the cache."""
        loaded = self.loaded.get(key)
        if loaded is None and key.collection != ERASURES:  # every partition has its own record under the same key
            cached = self._store.documents.get(key)
            if cached is not None and not isinstance(cached.document, PartialDocument):
                return cached
        return loaded

    def keep(self, key: DocumentKey, loaded: Loaded) -> None:
        document = loaded.document
        is_long = loaded.unread_writes > UNREAD_WRITES_MAX and sum(document.event_counts.values()) > EVENTS_CACHED_MAX
        if isinstance(document, PartialDocument) or is_long or key.collection == ERASURES:
            self._store.documents.discard(key)
            self.loaded[key] = loaded
        else:
            self._store.documents.put(key, loaded, memory_size(document))
            self.loaded.pop(key, None)

    def document(self, key: DocumentKey) -> Document:
        self.check_merged(key)
        loaded = self.find(key)
        if loaded is None or isinstance(self._shown(loaded.document), PartialDocument):
            version = loaded.version if loaded is not None else super().version(key)
            select = "SELECT data FROM $entries WHERE {scope} AND collection = ? AND document = ?"
            rows = self.query(select, *key) if version else []
            loaded = Loaded(Document(decode_entry(data) for (data,) in rows), version)
            if not version and key.collection == ERASURES:
                loaded = self._archived(key.id) or loaded
            self.keep(key, loaded)
        loaded.unread_writes = 0
        return self._shown(loaded.document)

    def _archived(self, subject: str) -> Loaded | None:
        copy = archive.find(self.query, self.number, subject) if self.number and ERASURES in self.clocks else None
        if copy is None:
            return None
        return Loaded(Document(decode_entry(data) for data in copy.entries), copy.version, is_archived=True)

    def _partial(self, key: DocumentKey) -> Document:
        self.check_merged(key)
        loaded = self.find(key)
        return self.document(key) if loaded is None else self._shown(loaded.document)

    def _shown(self, document: Document) -> Document:
        return Document() if self._store.is_reading and document.is_being_deleted else document

    def load(self, key: DocumentKey, selection: Selection | None = None) -> Document:
        loaded = self.find(key)
        wanted = Selection()
        if selection is not None:
            wanted.include(selection)
            if loaded is not None and isinstance(loaded.document, PartialDocument):
                wanted.include(loaded.document.selection)  # other jobs of the batch rely on it
                del self.loaded[key]
                loaded = None
        if loaded is None:
            self._store.prefetch([key], wanted)
        return self._partial(key)

    def events_before(self, key: DocumentKey, event: Entry, count: int) -> list[list[Entry]]:
        if not isinstance(self._partial(key), PartialDocument):
            return super().events_before(key, event, count)
        select = "SELECT data FROM $entries WHERE log = ? AND (stamp, origin, sequence, item) < (?, ?, ?, ?)"
        select += " ORDER BY stamp DESC, origin DESC, sequence DESC, item DESC LIMIT ?"
        return self._read_events(select, key, event, count)[::-1]

    def events_after(self, key: DocumentKey, event: Entry, count: int) -> list[list[Entry]]:
        if not isinstance(self._partial(key), PartialDocument):
            return super().events_after(key, event, count)
        select = "SELECT data FROM $entries WHERE log = ? AND (stamp, origin, sequence, item) > (?, ?, ?, ?)"
        select += " ORDER BY stamp, origin, sequence, item LIMIT ?"
        return self._read_events(select, key, event, count)

    def _read_events(self, select: str, key: DocumentKey, start: Entry, count: int) -> list[list[Entry]]:
        document = self._partial(key)
        rows = self.query(select, name_hash(key, start.path), start.stamp, *start.id, count + surplus(document, start.path))
        return events_of_rows(document, [decode_entry(data) for (data,) in rows])[:count]

    def version(self, key: DocumentKey) -> dict[str, int]:
        self.check_merged(key)
        return self._version(key)

    def _version(self, key: DocumentKey) -> dict[str, int]:
        loaded = self.find(key)
        return super().version(key) if loaded is None else loaded.version

    def changes_of_request(self, key: DocumentKey, request: str) -> list[Change]:
        return self.requests.get((key, request), []) if (key, request) in self.checked else super().changes_of_request(key, request)

    def _save(self, key: DocumentKey, document: Document, added: list[Entry], removed: list[EntryId], conflicts: int) -> None:
        rows = self.server.rows
        heads = self.clocks[key.collection].heads
        earlier = self.find(key)
        if earlier is not None and earlier.is_archived:
            added = list(document.entries.values())
        rows.add_entries(self.number, key, added)
        rows.remove_entries(self.number, key, removed)
        rows.set_document(self.number, key, document, self.revision, self._store.next_order(), conflicts, encode(heads))
        saved = Loaded(document, heads, earlier.unread_writes + 1 if earlier else 0)
        self.keep(key, saved)
        if isinstance(document, PartialDocument) and max(len(document.entries), document.selection.size) <= PARTIAL_ENTRIES_MAX:
            size = sum(entry.size() + INDEX_BYTES_PER_ENTRY for entry in document.entries.values())
            self._store.documents.put(key, saved, size + INDEX_BYTES_PER_ENTRY)
        self.server.limit_memory()

    def forget(self, key: DocumentKey, revision: int) -> None:
        """Remove the rows of a document that was deleted at this revision, as if it had never been written."""
        self.collected = {**self.collected, key.collection: max(self.collected.get(key.collection, 0), revision)}
        self.execute("DELETE FROM $entries WHERE {scope} AND collection = ? AND document = ?", *key)
        self.execute("DELETE FROM $documents WHERE {scope} AND collection = ? AND id = ?", *key)
        self.substitute(key, None)

    def substitute(self, key: DocumentKey, document: Document | None) -> None:
        self.loaded.pop(key, None)
        self._store.documents.discard(key)
        if document is not None:
            self.loaded[key] = Loaded(document, {})

    # -- secondary indexes

    def set_terms(self, key: DocumentKey, terms: list[Term]) -> None:
        self.begin()
        self._store.mutations += 1
        self.server.rows.set_terms(self.number, key, terms)

    def index_states(self) -> dict[str, IndexState]:
        return self._indexes

    def set_index_state(self, collection: str, state: IndexState | None) -> None:
        self.begin()
        others = {name: other for name, other in self._indexes.items() if name != collection}
        self._indexes = others if state is None else {**others, collection: state}

    # -- the log

    def _dependencies(self, collection: str) -> dict[str, int]:
        if collection == ERASURES:
            return {}
        already_named = self._named.get((self.origin, collection), 0)
        return self._store.view.heads(collection, already_named)

    def _record(self, change: Change, data: bytes) -> None:
        self._named[change.origin, change.collection] = self._store.view.changes
        self._append(change, data)

    def _append(self, change: Change, data: bytes) -> None:
        self.log_end += 1
        self.received[change.collection] = self.received.get(change.collection, EMPTY).advance(change)
        self._recent.append((self.log_end, data, change))
        key = DocumentKey(change.collection, change.document)
        subjects = {entry.subject for entry in change.adds if entry.subject >= " "}  # internal ones start with a control character
        subject = SEVERAL_SUBJECTS if len(subjects) > 1 else next(iter(subjects), None)
        row: Row = self.number, self.log_end, *key, change.origin, change.sequence, change.request, subject, self.database.now(), data
        self.server.rows.changes.append(row)
        self.server.rows.size += len(data)
        if change.request:
            self.requests.setdefault((key, change.request), []).append(change)

    def forget_recent(self) -> None:
        """Free the memory of an earlier batch's changes. Those of the current batch have yet to be sent."""
        if self not in self._store.dirty:
            self._recent = []

    def cut(self, reader: Database) -> Cut | None:
        ((data,),) = reader.query("SELECT data FROM @positions WHERE part = ? ORDER BY number DESC LIMIT 1", self.number)
        position = decode_position(data)
        has_moved = self._store.environment.databases[position.server] is not self.database
        if has_moved or any(staged.is_installing for staged in position.snapshots):
            return None
        return Cut(position.applied, number=position.number)

    def causes_of(self, cut: Cut) -> dict[str, dict[str, int]]:
        if cut.number > self.position.number:
            raise FencedError  # another owner has written it, with causes that this one may not have seen
        return {name: self._store.view.heads(name) for name in cut.clocks.keys() - {ERASURES}}

    # -- the inbox

    def accept(self, change: Change, data: bytes) -> None:
        self._append(change, data)
        self.inbox.add(Waiting(change, self.log_end, len(data), self.database.now()))
        key = DocumentKey(change.collection, change.document)
        self._store.on_received(key)
        self.mark_for_other_owners(key)  # a read here applies the change first, so no copy may be served without it

    def accept_snapshot(self, end: SnapshotEnd, chunks: list[int]) -> None:
        self.snapshots.append(StagedSnapshot(end, chunks, self.log_end, dict(self.received), self.database.now()))
        self._staged_keys.pop(end.stream, None)
        for collection, clock in end.clocks.items():
            self.received[collection] = self.received.get(collection, EMPTY).join(clock)
        self._store.on_received(None)

    def discard_orphaned_chunks(self) -> None:
        """Delete the unfinished snapshots that an earlier owner was receiving."""
        while self._orphans:
            self.execute("DELETE FROM $snapshot_chunks WHERE {scope} AND stream = ?", self._orphans.pop())

    @property
    def is_behind(self) -> bool:
        """Whether it has a backlog of changes, or a snapshot to install."""
        return self.congestion > 1.0 or bool(self.snapshots)

    def expected_changes(self) -> Iterator[Change]:
        """The changes that are likely to be ready once the positions have been read again."""
        if self.is_behind:
            return self.ready_changes()
        return self.inbox.ready(self.clocks, lambda waiting: True)

    def ready_changes(self) -> Iterator[Change]:
        return self.inbox.ready(self.clocks, self._has_causes)

    def apply_received(self) -> None:
        if not self.snapshots:
            for change in list(self.inbox.ready(self.clocks, lambda waiting: True)):
                self.apply_waiting(change)

    def _has_causes(self, waiting: Waiting) -> bool:
        change = waiting.change
        held_until = self._store.held_until
        if held_until and held_until.get((change.collection, change.origin, change.sequence), 0.0) > self.database.now():
            return False
        if self.snapshots:
            # The snapshot leaves out what had been received before it, and its erasures must not reach what came after it.
            first = self.snapshots[0]
            if first.is_installing or waiting.log_position > first.log_position:
                return False
            if self._may_install() and change.sequence <= first.end.clocks.get(change.collection, EMPTY).seen.get(change.origin, 0):
                return True
        if self._store.view.has_received(change.collection, change.after):
            return True
        # A cause that no replica has was lost in a database failover.
        return waiting.since + LOST_AFTER_S < self._store.synced_before(change.collection)

    def _may_install(self) -> bool:
        first = self.snapshots[0]
        is_ready = any(first is staged for staged in self.position.snapshots[: self._store.view.ready_snapshots[self.number]])
        return first.is_installing or is_ready or first.stored + max(self.config.retire_after, 60.0) < self.database.now()

    def apply_waiting(self, change: Change) -> None:
        self.begin()
        self.inbox.remove(change)
        if change.sequence <= self.clock(change.collection).seen.get(change.origin, 0):
            return
        key = DocumentKey(change.collection, change.document)
        try:
            self._apply_remote(key, change)
            self._after_remote(change)
        except StorageError:
            raise
        except Exception as error:  # it stays in the inbox, with the changes that follow it there
            self._store.held_until[change.collection, change.origin, change.sequence] = self.database.now() + RETRY_FAILED_S
            self._store.stats.record_failure(f"applying a change of replica {change.origin[:12]} to {key.label}", error)
            raise ReopenError("a replicated change has failed") from None

    def _apply_remote(self, key: DocumentKey, change: Change) -> None:
        try:
            if change.request.startswith(RequestPrefix.REISSUE):
                self.document(key)  # if rows are missing here, the stored summary still counts them
                if change.removes and not self._version(key):  # the document's own row is lost, but its entries may remain
                    self._apply_to_damaged(key, change)
                    return
            elif change.removes and not self._has_loaded(change):
                self.load(key, Selection.of_change(change))
            self._apply(change)
        except damage.DAMAGE:
            self._apply_to_damaged(key, change)

    def _apply_to_damaged(self, key: DocumentKey, change: Change) -> None:
        with damage.left_out(self, key) as rows:
            self._apply(change)
            damage.delete(self, key, damage.removed_by(change, rows))

    def _has_loaded(self, change: Change) -> bool:
        """Whether the batch has the entries that the change removes. An earlier change may have loaded only its own."""
        document = self._partial(DocumentKey(change.collection, change.document))
        return not isinstance(document, PartialDocument) or document.selection.ids.issuperset(change.removes)

    # -- snapshots

    @property
    def is_merging(self) -> bool:
        return bool(self.snapshots) and self._may_install()

    def check_merged(self, key: DocumentKey | None = None) -> None:
        if not self.snapshots or self._store.is_applying or not self.is_merging:
            return
        if self.database.is_read_only:
            return  # the merge cannot go on, and nobody can write
        if key is None or self._is_changing(key):
            self._store.awaited_partition = self.number
            raise MergingError("a snapshot is being merged")

    def _is_changing(self, key: DocumentKey) -> bool:
        """Whether the document is in a snapshot, in a change that waits behind one, or already ahead of the clocks."""
        if key in self.inbox.documents:
            return True
        for staged in self.snapshots:
            stream = staged.end.stream
            if stream not in self._staged_keys:
                chunks = [number for other in self.snapshots if other.end.stream == stream for number in other.chunks]
                self._staged_keys[stream] = staged_keys(self, stream, chunks)
            if key in self._staged_keys[stream]:
                return True
        return self.is_installing and not descends(self.clock(key.collection).seen, self._version(key))

    def install_snapshot(self, rows_max: int | None) -> None:
        """Install the first staged snapshot, or some of its documents. Call while `is_merging`, when no change is ready."""
        self.begin()
        staged = self.snapshots.pop(0)
        began_at = staged.began_at if staged.is_installing else self.revision
        resumed_from = began_at if staged.is_installing else None
        is_blank = JOINING in self._store.flags and not staged.before
        remaining = install(self, staged.end, staged.chunks, limit=rows_max, began_at=resumed_from, is_blank=is_blank)
        if remaining:
            self.snapshots.insert(0, replace(staged, chunks=remaining, is_installing=True, began_at=began_at))
        else:
            self._staged_keys.clear()

    # -- erasure

    def adopt_archive(self, cut: ArchiveCut) -> None:
        """Count the erasure records that were copied from another replica's archive as applied."""
        self.begin()
        self._store.mutations += 1
        self.revision = max(self.revision, cut.revision)  # a later copy of a record must have a higher one
        self.clocks[ERASURES] = self.clock(ERASURES).join(cut.clock)
        self.received[ERASURES] = self.received.get(ERASURES, EMPTY).join(cut.clock)
        self.installs += 1

    def due_for_erasure(self, key: DocumentKey, document: Document) -> list[Entry]:
        return removal.due_for_erasure(self, key, document)

    def on_erasure(self, subject: str, before: Vector) -> None:
        removal.carry_out(self, subject, before)
        if self.inbox:  # the removals of the record's author may still be waiting
            self._unscrubbed.add(subject)
            self._erased_at = self.log_end
