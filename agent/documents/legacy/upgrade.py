"""Converts an unpartitioned store while it is in use.

Each step copies the next changed documents into the new tables and records how far it came, so any agent can resume. The step that finds
nothing left switches the format, in the same transaction and under the write lock.
"""

from typing import Final

from msgspec.msgpack import encode
from msgspec.structs import replace

from agent.documents.crdt.document import Document
from agent.documents.keys import DocumentKey
from agent.documents.legacy.store import INDEX_FLAG, UnpartitionedStore
from agent.documents.partitions.server import PENDING_BYTES_MAX, Server
from agent.documents.replica import ERASURES, decode_change, decode_entry
from agent.documents.replication.core.partitions import PARTITIONS, partition_of
from agent.documents.replication.core.positions import Position
from agent.documents.storage.database import PARTITIONED
from agent.documents.storage.formats import FormatNumber
from agent.documents.store import UNDECIDED
from agent.documents.stored_names import FlagPrefix

UPGRADE: Final = FlagPrefix.UPGRADE
"""The flag with the last copied revision of documents and of the log, and the latest revision. It stays as a record of the order."""
STEP_ROWS: Final = 200


def progress(flag: str) -> float:
    documents, changes, end = _parse(flag)
    return round((documents + changes) / (2 * end), 3) if end else 0.0


def _parse(flag: str) -> list[int]:
    return [int(number) for number in flag.split()] or [0, 0, 0]


def step(store: UnpartitionedStore) -> bool:
    """Convert some more of the store. Returns whether the store has the new format once the batch commits."""
    store.begin()
    store.load_flags()
    store.database.create_partitioned()
    server = Server(store.database)
    documents, changes, _ = _parse(store.flags.get(UPGRADE, ""))
    documents = _copy_documents(store, server, documents)
    changes = _copy_requests(store, server, changes)
    server.flush()
    store.set_flag(UPGRADE, f"{documents} {changes} {store.whole.revision}")
    if min(documents, changes) < store.whole.revision:
        return False
    _switch(store)
    return True


def _copy_documents(store: UnpartitionedStore, server: Server, after: int) -> int:
    select = "SELECT revision, collection, id, version, conflicts FROM @documents WHERE revision > ? ORDER BY revision LIMIT ?"
    rows = store.query(select, after, STEP_ROWS)
    for revision, collection, name, version, conflicts in rows:
        key = DocumentKey(collection, name)
        entries = store.query("SELECT data FROM @entries WHERE collection = ? AND document = ?", *key)
        document = Document(decode_entry(data) for (data,) in entries)
        for partition in range(PARTITIONS) if collection == ERASURES else (partition_of(name),):
            store.execute("DELETE FROM @partition_entries WHERE part = ? AND collection = ? AND document = ?", partition, *key)
            server.rows.add_entries(partition, key, document.entries.values())
            server.rows.set_document(partition, key, document, revision, revision / 1e6, conflicts, version)
        if (index := store.indexes.get(collection)) is not None and index.covers(name):
            server.rows.set_terms(partition_of(name), key, index.terms(name, document))
        if server.rows.size > PENDING_BYTES_MAX:
            return int(revision)
    return int(rows[-1][0]) if len(rows) == STEP_ROWS else store.whole.revision


def _copy_requests(store: UnpartitionedStore, server: Server, after: int) -> int:
    """Keep idempotency keys, without content that an erasure would have to find. Peers that lack these changes get a snapshot."""
    select = "SELECT revision, stored FROM @changes WHERE revision > ? ORDER BY revision LIMIT ?"
    rows = store.query(select, after, STEP_ROWS * 5)
    if not rows:
        return store.whole.revision
    stored = {row[0]: row[1] for row in rows}
    select = "SELECT revision, data FROM @changes WHERE revision BETWEEN ? AND ? AND request != ''"
    found = store.query(select + " AND length(data) < 16384", rows[0][0], rows[-1][0])
    large = store.query(select.replace(", data", "") + " AND length(data) >= 16384", rows[0][0], rows[-1][0])
    for revision, *small in (*found, *large):
        data = small[0] if small else store.query("SELECT data FROM @changes WHERE revision = ?", revision)[0][0]
        change = replace(decode_change(data), adds=[], removes=[], effects=[])
        row = revision, change.collection, change.document, "", change.sequence, change.request, None, stored[revision], encode(change)
        partitions = range(PARTITIONS) if change.collection == ERASURES else [partition_of(change.document)]
        server.rows.changes += [(partition, *row) for partition in partitions]
    return int(rows[-1][0]) if len(rows) == STEP_ROWS * 5 else store.whole.revision


def _switch(store: UnpartitionedStore) -> None:
    """Every partition inherits the clocks and the revision, which keeps session tokens, cursors and strong registers valid."""
    whole = store.whole
    position = Position(revision=whole.revision, log_end=whole.revision, applied=whole.clocks, erasures=whole.clock(ERASURES).seen)
    for partition in range(PARTITIONS):
        store.execute("INSERT INTO @positions VALUES (?, ?, ?)", partition, position.number, encode(position))
    whole.unsaved_clocks.clear()
    if UNDECIDED in store.flags:  # a new store chose this format itself, which is no order to the others
        store.clear_flag(UNDECIDED)
        store.clear_flag(UPGRADE)
    store.execute("UPDATE @replica SET format = ?", FormatNumber(store.oldest_release, PARTITIONED).encode())
    # A running agent of version 0.2 does not check the format again, but it does read this column.
    store.execute("ALTER TABLE @replica RENAME COLUMN stamp TO upgraded_to_format_2")
    for flag in [name for name in store.flags if name.startswith(INDEX_FLAG)]:
        store.clear_flag(flag)
    for table in ("clocks", "documents", "entries", "changes", "snapshot_chunks", "terms"):
        store.execute(f"DROP TABLE @{table}")
