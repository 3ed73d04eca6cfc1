"""One replica: documents, their causal clocks and the change log, in a SQL database. All calls block."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from random import Random
from typing import Final, NamedTuple

from msgspec.msgpack import Decoder, encode

from agent.core.clocks.hybrid import make
from agent.core.crdt.document import Document
from agent.core.crdt.editor import EditError, Editor
from agent.core.crdt.entries import Change, Entry, EntryId
from agent.core.crdt.render import count_conflicts
from agent.core.replication.clock import EMPTY, CausalClock
from agent.core.replication.messages import DocumentState
from agent.documents.cache import DocumentCache, DocumentKey
from agent.documents.config import DocumentsConfig
from agent.documents.resolvers import load_resolver
from agent.documents.storage.database import FORMAT, Database, StorageError

COLLECTIONS_MAX: Final = 256
CHANGE_BYTES_MAX: Final = 7 * 1024 * 1024
"""A change must fit one record of the peer transport."""
TRACKED_MAX: Final = 10_000
INDEX_BYTES_PER_ENTRY: Final = 1200

decode_entry = Decoder(Entry).decode
decode_change = Decoder(Change).decode
decode_version = Decoder(dict[str, int]).decode
_decode_clock = Decoder(CausalClock).decode


class Write(NamedTuple):
    edit: Callable[[Editor], object]
    subject: str = ""
    request: str = ""
    """The idempotency key."""
    fingerprint: bytes = b""


def read_clocks(database: Database) -> dict[str, CausalClock]:
    return {collection: _decode_clock(data) for collection, data in database.query("SELECT collection, data FROM clocks")}


class Replica:
    """The first mutation begins a transaction, which lasts until `commit`. After a StorageError, call `abort` and then `open`."""

    def __init__(self, database: Database, config: DocumentsConfig, region: str, random: Random, wall_time: Callable[[], float]) -> None:
        self.database = database
        self.config = config
        self.region = region
        self.random = random
        self.wall_time = wall_time
        self.resolvers = {
            collection: {pattern: load_resolver(name) for pattern, name in policy.resolvers.items()}
            for collection, policy in config.collections.items()
        }
        self.is_open = False
        self.id = ""
        self.id_verified = database.shared
        """No peer holds writes under `id` that this store lacks, as one would after the volume was rolled back."""
        self._committed_verified = self.id_verified
        self.lineage = ""
        """The store's first ID, which survives a restore."""
        self.created = 0.0
        self.revision = 0
        """Numbers this replica's document updates in the order of their application."""
        self.stamp = 0
        self.clocks: dict[str, CausalClock] = {}
        self.changed: set[DocumentKey] | None = set()
        """Documents changed since the owner last reset this. None: any may have changed."""
        self._documents: DocumentCache[Document] = DocumentCache(config.cache * 3 // 4)
        self._unsaved_clocks: set[str] = set()
        self._writing = False

    # -- transactions

    def open(self) -> None:
        database = self.database
        location = database.open()
        self._writing = True
        formats = database.query("SELECT format FROM replica")
        if not formats:
            first = self._new_id()
            values = FORMAT, first, first, self.region, location, self.wall_time()
            database.execute("INSERT INTO replica VALUES (?, ?, ?, ?, ?, ?, 0, 0)", *values)
            database.execute("INSERT INTO replicator VALUES ('', 0, 0, ?)", b"")
        elif formats != [(FORMAT,)]:
            raise StorageError(f"the store has format {formats[0][0]}, but this version supports only format {FORMAT}")
        ((self.lineage, region, previous, self.created),) = database.query("SELECT lineage, region, location, created FROM replica")
        if previous != location:
            database.execute("UPDATE replica SET id = ?, location = ?, region = ?", self._new_id(), location, self.region)
            self.id_verified = True
        elif database.shared and region != self.region:
            raise StorageError(f"the database belongs to region {region!r}, not {self.region!r}; each region needs its own")
        self.id = ""
        self._refresh()
        self.commit()
        self.is_open = True

    def begin(self) -> None:
        if not self._writing:
            self.database.begin(write=True)
            self._writing = True
            if self.database.shared:
                self._refresh()

    def commit(self) -> None:
        if not self._writing:
            return
        for collection in self._unsaved_clocks:
            statement = "INSERT INTO clocks VALUES (?, ?) ON CONFLICT (collection) DO UPDATE SET data = excluded.data"
            self.database.execute(statement, collection, encode(self.clocks[collection]))
        if self._unsaved_clocks:
            self.database.execute("UPDATE replica SET revision = ?, stamp = ?", self.revision, self.stamp)
        self.database.commit()
        self._unsaved_clocks.clear()
        self._committed_verified = self.id_verified
        self._writing = False

    def abort(self) -> None:
        self.database.abort()
        self._unsaved_clocks.clear()
        self.id_verified = self._committed_verified
        self._writing = self.is_open = False

    @contextmanager
    def reading(self) -> Iterator[None]:
        """Read at one point in time, which includes the commits of other agents that share the database."""
        if not self.database.shared or self._writing:
            yield
            return
        self.database.begin(write=False)
        self._refresh()
        yield
        self.database.commit()

    def _refresh(self) -> None:
        ((identity, revision, self.stamp),) = self.database.query("SELECT id, revision, stamp FROM replica")
        if (identity, revision) == (self.id, self.revision):
            return
        if identity != self.id or revision - self.revision > TRACKED_MAX:
            self._documents.clear()
            self.changed = None
        else:
            for key in self.database.query("SELECT collection, id FROM documents WHERE revision > ?", self.revision):
                self._documents.discard(key)
                self._mark_changed(key)
        self.id, self.revision, self.clocks = identity, revision, read_clocks(self.database)

    def _new_id(self) -> str:
        return f"{self.random.getrandbits(48):012x}"

    def change_identity(self) -> None:
        self.begin()
        self.id, self.id_verified = self._new_id(), True
        self.database.execute("UPDATE replica SET id = ?", self.id)

    # -- reads

    def clock(self, collection: str) -> CausalClock:
        return self.clocks.get(collection, EMPTY)

    def document(self, key: DocumentKey) -> Document:
        document = self._documents.get(key)
        if document is None:
            rows = self.database.query("SELECT data FROM entries WHERE collection = ? AND document = ?", *key)
            document = Document(decode_entry(data) for (data,) in rows)
            self._cache(key, document)
        return document

    def version(self, key: DocumentKey) -> dict[str, int]:
        """The collection's heads when the document last changed here. A replica that has them has this state, or a later one."""
        rows = self.database.query("SELECT version FROM documents WHERE collection = ? AND id = ?", *key)
        return decode_version(rows[0][0]) if rows else {}

    def _cache(self, key: DocumentKey, document: Document) -> None:
        self._documents.put(key, document, document.size + INDEX_BYTES_PER_ENTRY * (len(document.entries) + 1))

    # -- writes

    def write(self, key: DocumentKey, write: Write) -> Change:
        """Make a local change, or return the earlier one with the same idempotency key. EditError leaves everything unchanged."""
        self.begin()
        collection, name = key
        if write.request and (earlier := self._find_request(key, write)):
            return earlier
        if collection not in self.clocks and len(self.clocks) >= COLLECTIONS_MAX and not collection.startswith("_"):
            raise EditError("full", f"the limit of {COLLECTIONS_MAX} collections is reached")
        if not self.id_verified:
            self.change_identity()
        document, clock, now = self.document(key), self.clock(collection), self.wall_time()
        sequence = clock.seen.get(self.id, 0) + 1
        stamp = max(self.stamp + 1, make(int(now * 1000)))
        size_max = max(document.size, self.config.document_bytes_max)
        with Editor(document, self.id, sequence, stamp, write.subject) as editor:
            write.edit(editor)
            adds, removes = list(editor.adds.values()), list(editor.removes)
            if document.size > size_max and any(entry.path for entry in adds):
                raise EditError("too_large", f"the document would exceed documents.document_bytes_max, {self.config.document_bytes_max}")
        change = Change(collection, name, self.id, sequence, clock.heads, stamp, now, adds, removes, write.request, write.fingerprint)
        if len(encode(change)) > CHANGE_BYTES_MAX:
            raise EditError("too_large", f"one update may change at most {CHANGE_BYTES_MAX} bytes")
        self.apply(change)
        return change

    def _find_request(self, key: DocumentKey, write: Write) -> Change | None:
        for (data,) in self.database.query("SELECT data FROM changes WHERE document = ? AND request = ?", key[1], write.request):
            change = decode_change(data)
            if change.collection == key[0]:
                if change.fingerprint != write.fingerprint:
                    raise EditError("idempotency_mismatch", "this Idempotency-Key was already used for a different request")
                return change
        return None

    def apply(self, change: Change) -> None:
        """Store and log a change for which `is_next` holds in the current transaction."""
        key = change.collection, change.document
        document = self.document(key)
        self._set_clock(change.collection, self.clock(change.collection).advance(change), change.stamp)
        self._save(key, document, *document.apply(change.adds, change.removes))
        subject = next((entry.subject for entry in change.adds if entry.subject), None)
        values = self.revision, *key, change.origin, change.sequence, change.request, subject, self.database.now(), encode(change)
        self.database.execute("INSERT INTO changes VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)", *values)

    def join(self, collection: str, theirs: CausalClock, stamp: int, states: Iterable[DocumentState]) -> None:
        """Merge a snapshot of one collection into the current transaction."""
        ours = self.clock(collection)
        self._set_clock(collection, ours.join(theirs), stamp)
        for state in states:
            key = collection, state.document
            document = self.document(key)
            their_ids = {*state.unchanged, *(entry.id for entry in state.entries)}
            self._save(key, document, *document.join(ours.seen, state.entries, their_ids, theirs.seen))

    def trim_log(self, limit: int = 2000) -> None:
        """Drop up to `limit` changes that are older than `documents.history`."""
        cutoff = self.database.now() - self.config.history
        oldest = self.database.query("SELECT revision, stored FROM changes ORDER BY revision LIMIT 1")
        if oldest and oldest[0][1] < cutoff:
            self.begin()
            self.database.execute("DELETE FROM changes WHERE revision < ? AND stored < ?", oldest[0][0] + limit, cutoff)

    def _set_clock(self, collection: str, clock: CausalClock, stamp: int) -> None:
        self.clocks[collection] = clock
        self._unsaved_clocks.add(collection)
        self.stamp = max(self.stamp, stamp)

    def _save(self, key: DocumentKey, document: Document, added: list[Entry], removed: list[EntryId]) -> None:
        execute = self.database.execute
        for entry in added:
            execute("INSERT INTO entries VALUES (?, ?, ?, ?, ?, ?, ?)", *key, *entry.id, entry.subject or None, encode(entry))
        for old in removed:
            execute("DELETE FROM entries WHERE collection = ? AND document = ? AND origin = ? AND sequence = ? AND item = ?", *key, *old)
        self.revision += 1
        execute(
            "INSERT INTO documents VALUES (?, ?, ?, ?, ?) ON CONFLICT (collection, id) "
            "DO UPDATE SET revision = excluded.revision, version = excluded.version, conflicts = excluded.conflicts",
            self.revision,
            *key,
            encode(self.clocks[key[0]].heads),
            count_conflicts(document, self.resolvers.get(key[0], {})) if document.conflicts else 0,
        )
        self._cache(key, document)
        self._mark_changed(key)

    def _mark_changed(self, key: DocumentKey) -> None:
        if self.changed is not None:
            self.changed.add(key)
            if len(self.changed) > TRACKED_MAX:
                self.changed = None
