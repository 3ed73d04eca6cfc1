"""Reads and installs the snapshots that serve a peer which is behind the change log."""

from collections.abc import Iterator
from itertools import groupby
from typing import Final

from msgspec.msgpack import Decoder

from agent.core.clocks.vector import Vector, descends
from agent.core.replication.messages import DocumentState, SnapshotEnd
from agent.documents.erasure import scrub_log
from agent.documents.replica import ERASURES, Replica, decode_entry, decode_version
from agent.documents.storage.database import Database

BATCH_ROWS: Final = 256
ENTRY_ID_BYTES: Final = 24
_decode_states = Decoder(list[DocumentState]).decode


def changed_documents(replica: Replica, reader: Database, collection: str, seen: Vector, batch_bytes: int) -> Iterator[list[DocumentState]]:
    """Batches of the documents that have changed beyond `seen`."""
    name = ""
    select = replica.sql("SELECT id, version FROM $documents WHERE {scope} AND collection = ? AND id > ? ORDER BY id LIMIT ?")
    select_entries = replica.sql("SELECT data FROM $entries WHERE {scope} AND collection = ? AND document = ?")
    while rows := reader.query(select, collection, name, BATCH_ROWS):
        batch, size = [], 0
        for name, version in rows:
            if descends(seen, decode_version(version)):
                continue
            batch.append(DocumentState(collection, name, [], []))
            for (data,) in reader.query(select_entries, collection, name):
                if size >= batch_bytes:
                    yield batch
                    batch, size = [DocumentState(collection, name, [], [])], 0
                entry = decode_entry(data)
                if entry.id[1] > seen.get(entry.id[0], 0):
                    batch[-1].entries.append(entry)
                    size += len(data)
                else:
                    batch[-1].unchanged.append(entry.id)
                    size += ENTRY_ID_BYTES
        yield batch


def install(replica: Replica, end: SnapshotEnd, chunks: list[int]) -> None:
    """Merge stored chunks in the current batch, so that readers never see part of a snapshot."""
    erased: list[str] = []
    for collection, states in groupby(_staged_documents(replica, end.stream, chunks), lambda state: state.collection):
        if descends(replica.clock(collection).seen, end.clocks[collection].heads):
            continue
        before, known = replica.revision, replica.clock(collection).seen
        replica.join(collection, end.clocks[collection], end.stamp, states)
        if collection == ERASURES:
            select = "SELECT id FROM $documents WHERE {scope} AND collection = ? AND revision > 0 AND revision > ?"
            erased = [subject for (subject,) in replica.query(select, ERASURES, before)]
            for subject in erased:
                replica.on_erasure(subject, known)
    for collection, clock in end.clocks.items():
        if not descends(replica.clock(collection).seen, clock.heads):  # none of a partition's documents may have changed
            replica.join(collection, clock, end.stamp, ())
    for subject in erased:
        scrub_log(replica, subject)
    discard_chunks(replica, end.stream, chunks)
    replica.installs += 1
    replica.store.stats.snapshots += 1


def discard_chunks(replica: Replica, stream: int, chunks: list[int]) -> None:
    if chunks:
        replica.execute(
            "DELETE FROM $snapshot_chunks WHERE {scope} AND stream = ? AND number BETWEEN ? AND ?", stream, chunks[0], chunks[-1]
        )


def _staged_documents(replica: Replica, stream: int, chunks: list[int]) -> Iterator[DocumentState]:
    select = "SELECT data FROM $snapshot_chunks WHERE {scope} AND stream = ? AND number = ?"
    parts = (part for number in chunks for part in _decode_states(replica.query(select, stream, number)[0][0]))
    for key, group in groupby(parts, lambda part: (part.collection, part.document)):
        state = DocumentState(*key, [], [])
        for part in group:
            state.entries.extend(part.entries)
            state.unchanged.extend(part.unchanged)
        yield state
