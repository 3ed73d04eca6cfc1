"""Storage format 1: one change log, which the agents that share a database extend in turn under one lock."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from msgspec.msgpack import Decoder, encode

from agent.core.clocks.vector import Vector
from agent.documents.cache import DocumentCache
from agent.documents.crdt.document import Document
from agent.documents.crdt.entries import Change, Entry, EntryId
from agent.documents.erasure import removal
from agent.documents.keys import DocumentKey
from agent.documents.partitions.snapshots import install
from agent.documents.replica import ERASURES, Replica, decode_entry, memory_size
from agent.documents.replication.core.clock import CausalClock
from agent.documents.replication.core.messages import SnapshotEnd
from agent.documents.replication.core.positions import Clocks, Cut, IndexState
from agent.documents.storage.batches import Term
from agent.documents.storage.database import UNPARTITIONED, Database, Row
from agent.documents.store import EXPIRY_BATCH, TRACKED_MAX, Environment, Need, Store
from agent.documents.stored_names import FlagPrefix

INDEX_FLAG: Final = FlagPrefix.INDEX
_decode_clock = Decoder(CausalClock).decode


def _read_clocks(database: Database) -> Clocks:
    return {collection: _decode_clock(data) for collection, data in database.query("SELECT collection, data FROM @clocks")}


class UnpartitionedStore(Store):
    """The first mutation begins a transaction, which lasts until `commit`."""

    format = UNPARTITIONED

    def __init__(self, environment: Environment) -> None:
        super().__init__(environment)
        self.whole = UnpartitionedReplica(self)
        self._writing = False

    def open(self) -> None:
        self._open_identity()
        self.database.create_terms()
        self._writing = True
        self.id = ""
        self._refresh()
        self.commit()
        self.is_open = True

    def prepare(self, needs: Sequence[Need], *, writes: bool, fresh: bool) -> None:
        """Every batch is fresh, and documents load on demand."""

    def begin(self) -> None:
        if not self._writing:
            self.database.begin(write=True)
            self.database.lock()
            self._writing = True
            if self.database.shared:
                self._refresh()

    def execute(self, statement: str, *parameters: object) -> None:
        self.begin()
        self.mutations += 1
        self.database.execute(statement, *parameters)

    def commit(self) -> None:
        if self._writing:
            self.whole.save_clocks()
            self.database.commit()
            self._writing = False
        super().commit()

    def abort(self) -> None:
        super().abort()
        self.whole.unsaved_clocks.clear()
        self._writing = False

    @contextmanager
    def reading(self) -> Iterator[None]:
        """Read at one point in time, which includes the commits of other agents that share the database."""
        if not self.database.shared or self.database.in_transaction:
            yield
            return
        self.database.begin(write=False)
        self._refresh()
        yield
        self.database.commit()

    def _refresh(self) -> None:
        whole = self.whole
        ((identity, revision, whole.stamp),) = self.database.query("SELECT id, revision, stamp FROM @replica")
        if (identity, revision) == (self.id, whole.revision):
            return
        if identity != self.id or revision - whole.revision > TRACKED_MAX:
            whole.documents.clear()
            self.changed = None
        else:
            rows = self.database.query("SELECT collection, id FROM @documents WHERE revision > ?", whole.revision)
            for key in map(DocumentKey._make, rows):
                whole.documents.discard(key)
                self.mark_changed(key)
        self.id, whole.revision, whole.clocks = identity, revision, _read_clocks(self.database)

    def replica(self, partition: int) -> Replica:
        return self.whole

    def replicas(self) -> Sequence[Replica]:
        return (self.whole,)

    def applied(self) -> list[Clocks]:
        return [dict(self.whole.clocks)]

    def count_conflicts(self) -> int:
        return int(self.query("SELECT count(*) FROM @documents WHERE conflicts > 0")[0][0])

    def find_by_subject(self, first: str, last: str) -> list[DocumentKey]:
        rows = self.query("SELECT collection, document FROM @entries WHERE subject BETWEEN ? AND ? LIMIT ?", first, last, EXPIRY_BATCH)
        return [DocumentKey(*row) for row in rows]

    def confirmed_erasures(self) -> dict[str, int]:
        return self.whole.clock(ERASURES).seen


class UnpartitionedReplica(Replica):
    """All documents and the single log of a store in format 1."""

    window_bytes = 4 * 1024 * 1024
    deflate_bits = 15
    has_owner = False
    admits_oldest_agents = True
    time_column = "NULL"
    size_column = "NULL"
    store: UnpartitionedStore

    def __init__(self, store: UnpartitionedStore) -> None:
        super().__init__(store, store.database, None)
        self.stamp = 0
        """The latest stamp of any write, which agents of version 0.2 build on."""
        self.documents: DocumentCache[Document] = DocumentCache(self.config.cache * 3 // 4)
        self.unsaved_clocks: set[str] = set()

    @property
    def origin(self) -> str:
        return self.store.id

    def query(self, statement: str, *parameters: object) -> list[Row]:
        return self.database.query(self.sql(statement), *parameters)

    def execute(self, statement: str, *parameters: object) -> None:
        self.store.execute(self.sql(statement), *parameters)

    def begin(self) -> None:
        self.store.begin()

    def save_clocks(self) -> None:
        for collection in self.unsaved_clocks:
            statement = "INSERT INTO @clocks VALUES (?, ?) ON CONFLICT (collection) DO UPDATE SET data = excluded.data"
            self.database.execute(statement, collection, encode(self.clocks[collection]))
        if self.unsaved_clocks:
            self.database.execute("UPDATE @replica SET revision = ?, stamp = ?", self.revision, self.stamp)
        self.unsaved_clocks.clear()

    def document(self, key: DocumentKey) -> Document:
        document = self.documents.get(key)
        if document is None:
            rows = self.database.query("SELECT data FROM @entries WHERE collection = ? AND document = ?", *key)
            document = Document(decode_entry(data) for (data,) in rows)
            self.documents.put(key, document, memory_size(document))
        return document

    def set_terms(self, key: DocumentKey, terms: list[Term]) -> None:
        self.execute("DELETE FROM @terms WHERE collection = ? AND document = ?", *key)
        for term in terms:
            self.execute("INSERT INTO @terms VALUES (0, ?, ?, ?, ?, ?)", *key, *term)

    def index_states(self) -> dict[str, IndexState]:
        """Never complete, because agents of version 0.2 write without maintaining the terms."""
        states = {}
        for name, value in self.query("SELECT name, value FROM @flags"):
            if name.startswith(INDEX_FLAG):
                signature, revision = value.split(":")
                states[name.removeprefix(INDEX_FLAG)] = IndexState(signature, int(revision))
        return states

    def set_index_state(self, collection: str, state: IndexState | None) -> None:
        if state is None:
            self.store.clear_flag(INDEX_FLAG + collection)
        else:
            revision = self.revision if state.revision is None else state.revision
            self.store.set_flag(INDEX_FLAG + collection, f"{state.signature}:{revision}")

    def _record(self, change: Change, data: bytes) -> None:
        self._apply(change)
        self.database.execute("INSERT INTO @changes VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)", *self._log_row(self.revision, change, data))

    def accept(self, change: Change, data: bytes) -> None:
        self._record(change, data)
        self._after_remote(change)

    def accept_snapshot(self, end: SnapshotEnd, chunks: list[int]) -> None:
        install(self, end, chunks)

    def cut(self, reader: Database) -> Cut:
        return Cut(_read_clocks(reader), reader.query("SELECT stamp FROM @replica")[0][0])

    def on_erasure(self, subject: str, before: Vector) -> None:
        removal.carry_out(self, subject, before)

    def _set_clock(self, collection: str, clock: CausalClock, stamp: int) -> None:
        super()._set_clock(collection, clock, stamp)
        self.unsaved_clocks.add(collection)
        self.stamp = max(self.stamp, stamp)

    def _save(self, key: DocumentKey, document: Document, added: list[Entry], removed: list[EntryId], conflicts: int) -> None:
        execute = self.database.execute
        for entry in added:
            execute("INSERT INTO @entries VALUES (?, ?, ?, ?, ?, ?, ?)", *key, *entry.id, entry.subject or None, encode(entry))
        for old in removed:
            execute("DELETE FROM @entries WHERE collection = ? AND document = ? AND origin = ? AND sequence = ? AND item = ?", *key, *old)
        execute(
            "INSERT INTO @documents VALUES (?, ?, ?, ?, ?) ON CONFLICT (collection, id) "
            "DO UPDATE SET revision = excluded.revision, version = excluded.version, conflicts = excluded.conflicts",
            self.revision,
            *key,
            encode(self.clocks[key.collection].heads),
            conflicts,
        )
        self.documents.put(key, document, memory_size(document))
