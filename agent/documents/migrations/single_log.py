"""Converts format 1, which has one change log, into partitions. Call each function in a transaction that holds the write lock.

The old tables stay untouched until `switch` drops them. Releases 0.3 to 0.8 convert in the same way and record their progress in the same
flag, so each can finish what another began.

Every partition inherits the old vectors and revision. Replicas may convert at different points, and exchange the difference as snapshots.
"""

from collections.abc import Mapping
from contextlib import suppress
from typing import Final, NamedTuple

from msgspec.msgpack import decode, encode
from msgspec.structs import replace

from agent.documents.crdt.document import Document
from agent.documents.crdt.entries import Entry
from agent.documents.damage import DAMAGE
from agent.documents.indexes.definitions import CollectionIndex
from agent.documents.keys import DocumentKey
from agent.documents.partitions.server import PENDING_BYTES_MAX, Server
from agent.documents.replica import ERASURES, Replica, decode_change, decode_entry
from agent.documents.replication.core.clock import EMPTY, CausalClock
from agent.documents.replication.core.partitions import PARTITIONS, partition_of
from agent.documents.replication.core.positions import Position
from agent.documents.storage import formats
from agent.documents.storage.batches import name_hash
from agent.documents.storage.database import Database, Row
from agent.documents.stored_names import FlagPrefix

FORMAT: Final = 1
UPGRADE: Final = FlagPrefix.UPGRADE
"""The flag with the last copied revision of documents and of the log, and the latest revision. It stays after the conversion."""
UNDECIDED: Final = FlagPrefix.UNDECIDED
"""The flag of a new store of releases 0.3 to 0.8, until it knows which format its cluster uses."""
STEP_DOCUMENTS: Final = 200
STEP_CHANGES: Final = 1000
_TABLES: Final = ("clocks", "documents", "entries", "changes", "snapshot_chunks", "terms")

Indexes = Mapping[str, CollectionIndex[Replica]]


class Progress(NamedTuple):
    """The revisions up to which the documents and the log have been copied, and the latest one."""

    documents: int = 0
    changes: int = 0
    end: int = 0

    @property
    def is_complete(self) -> bool:
        return min(self.documents, self.changes) >= self.end

    @property
    def share(self) -> float:
        return round((self.documents + self.changes) / (2 * self.end), 3) if self.end else 1.0


def _flag(database: Database, name: str) -> str | None:
    rows = database.query("SELECT value FROM @flags WHERE name = ?", name)
    return rows[0][0] if rows else None


def copy_some(database: Database, indexes: Indexes) -> Progress:
    """Copy the next changed documents and idempotency keys into the new tables."""
    ((end,),) = database.query("SELECT revision FROM @replica")
    earlier = Progress(*map(int, (_flag(database, UPGRADE) or "").split()))
    server = Server(database)
    documents = _copy_documents(server, indexes, earlier.documents)
    changes = _copy_requests(server, earlier.changes)
    server.flush()
    progress = Progress(documents or end, changes or end, end)
    record = "INSERT INTO @flags VALUES (?, ?) ON CONFLICT (name) DO UPDATE SET value = excluded.value"
    database.execute(record, UPGRADE, " ".join(map(str, progress)))
    return progress


def _partitions_of(key: DocumentKey) -> range | list[int]:
    return range(PARTITIONS) if key.collection == ERASURES else [partition_of(key.id)]


def _copy_documents(server: Server, indexes: Indexes, after: int) -> int | None:
    """Returns the last copied revision, or None if no document is left."""
    database = server.database
    select = "SELECT revision, collection, id, version, conflicts FROM @documents WHERE revision > ? ORDER BY revision LIMIT ?"
    rows = database.query(select, after, STEP_DOCUMENTS)
    for revision, collection, name, version, conflicts in rows:
        key = DocumentKey(collection, name)
        entries, damaged = _read_entries(database, key)
        document = Document(entries)
        for partition in _partitions_of(key):
            database.execute("DELETE FROM @partition_entries WHERE part = ? AND collection = ? AND document = ?", partition, *key)
            server.rows.add_entries(partition, key, entries)
            for *entry_id, subject, data in damaged:
                row_key = partition, *key, *entry_id
                server.rows.entries[row_key] = *row_key, name_hash(key), None, 0, subject, data
            server.rows.set_document(partition, key, document, revision, revision / 1e6, conflicts, version)
        if (index := indexes.get(collection)) is not None and index.covers(name):
            with suppress(*DAMAGE):  # the store reports it when it checks the indexes
                server.rows.set_terms(partition_of(name), key, index.terms(name, document))
        if server.rows.size > PENDING_BYTES_MAX:
            return int(revision)
    return int(rows[-1][0]) if len(rows) == STEP_DOCUMENTS else None


def _read_entries(database: Database, key: DocumentKey) -> tuple[list[Entry], list[Row]]:
    """A document's entries, and the rows that cannot be decoded. Those are copied as they are, and then fail only that document."""
    entries = []
    damaged = []
    for row in database.query("SELECT origin, sequence, item, subject, data FROM @entries WHERE collection = ? AND document = ?", *key):
        try:
            entries.append(decode_entry(row[-1]))
        except DAMAGE:
            damaged.append(row)
    return entries, damaged


def _copy_requests(server: Server, after: int) -> int | None:
    """Keep idempotency keys, without content that an erasure would have to find. Peers that lack these changes get a snapshot.

    Returns the last copied revision, or None if no change is left.
    """
    database = server.database
    columns = "revision, request, stored, CASE WHEN length(data) < 16384 THEN data END"  # large ones load singly, to bound memory
    rows = database.query(f"SELECT {columns} FROM @changes WHERE revision > ? ORDER BY revision LIMIT ?", after, STEP_CHANGES)
    for revision, request, stored, small in rows:
        if not request:
            continue
        data = small or database.query("SELECT data FROM @changes WHERE revision = ?", revision)[0][0]
        try:
            change = replace(decode_change(data), adds=[], removes=[], effects=[])
        except DAMAGE:
            continue  # the documents have its effect
        key = DocumentKey(change.collection, change.document)
        row = revision, *key, "", change.sequence, change.request, None, stored, encode(change)
        server.rows.changes += [(partition, *row) for partition in _partitions_of(key)]
    return int(rows[-1][0]) if len(rows) == STEP_CHANGES else None


def switch(database: Database) -> None:
    """End a complete copy. The inherited clocks and revision keep session tokens, cursors and strong registers valid."""
    ((revision,),) = database.query("SELECT revision FROM @replica")
    clocks = {collection: decode(data, type=CausalClock) for collection, data in database.query("SELECT collection, data FROM @clocks")}
    position = Position(revision=revision, log_end=revision, applied=clocks, erasures=clocks.get(ERASURES, EMPTY).seen)
    for partition in range(PARTITIONS):
        database.execute("INSERT INTO @positions VALUES (?, ?, ?)", partition, position.number, encode(position))
    if _flag(database, UNDECIDED) is not None:  # the store was empty, so nothing has been converted
        database.execute("DELETE FROM @flags WHERE name IN (?, ?)", UNDECIDED, UPGRADE)
    database.execute("DELETE FROM @flags WHERE name LIKE ?", f"{FlagPrefix.INDEX}%")
    database.execute("UPDATE @replica SET format = ?", formats.NUMBER)
    # A running agent of 0.2 does not check the format again, but it does read this column.
    database.execute("ALTER TABLE @replica RENAME COLUMN stamp TO upgraded_to_format_2")
    for table in _TABLES:
        database.execute(f"DROP TABLE IF EXISTS @{table}")
