"""Installs a peer's snapshot from its stored chunks.

A partition merges some documents in each transaction, and a collection's clock advances with its last one. Until the end, requests for the
snapshot's documents wait, so that nobody reads an effect without its cause or builds on changes that the clocks lack. Others are served.
"""

from collections.abc import Iterator
from itertools import batched, groupby
from typing import Final

from msgspec import Struct
from msgspec.msgpack import Decoder, encode

from agent.core.clocks.hybrid import make
from agent.core.clocks.vector import Vector, descends
from agent.documents import damage, id_scans
from agent.documents.crdt.document import Document
from agent.documents.crdt.entries import is_covered
from agent.documents.erasure.recent import SKEW_S
from agent.documents.erasure.records import request_in
from agent.documents.erasure.removal import scrub_log
from agent.documents.erasure.scrubbing import MENTIONS
from agent.documents.keys import DocumentKey
from agent.documents.replica import ERASURES, Replica, decode_entry
from agent.documents.replication.core.messages import DocumentState, SnapshotEnd
from agent.documents.stored_names import DocumentPrefix

PREFETCH_DOCUMENTS: Final = 256
_decode_states = Decoder(list[DocumentState]).decode
_CHUNK: Final = "WHERE {scope} AND stream = ? AND number = ?"


class _Named(Struct, array_like=True):
    """The start of a `DocumentState`."""

    collection: str
    document: str


_decode_names = Decoder(list[_Named]).decode


def _read_chunk(replica: Replica, stream: int, number: int) -> bytes:
    data: bytes = replica.query(f"SELECT data FROM $snapshot_chunks {_CHUNK}", stream, number)[0][0]
    return data


def staged_keys(replica: Replica, stream: int, chunks: list[int]) -> set[DocumentKey]:
    keys: set[DocumentKey] = set()
    for number in chunks:
        names = _decode_names(_read_chunk(replica, stream, number))
        keys.update(DocumentKey(named.collection, named.document) for named in names)
    return keys


class StagedDocuments:
    """The documents of stored chunks, up to the first place after `limit` documents and entries at which an installation can pause."""

    def __init__(self, replica: Replica, stream: int, chunks: list[int], limit: int | None, *, is_blank: bool = False) -> None:
        self.chunks_read = 0
        self.next_collection = ""
        """The collection of the first document that was left out. Known once the iteration has ended."""
        self.rest_of_chunk: list[DocumentState] = []
        """What was left out of a chunk that has been begun."""
        self._replica = replica
        self._stream = stream
        self._chunks = chunks
        self._limit = limit
        self._is_blank = is_blank

    def __iter__(self) -> Iterator[DocumentState]:
        for (collection, name), parts in groupby(self._parts(), lambda part: (part.collection, part.document)):
            state = DocumentState(collection, name, [], [])
            for part in parts:
                state.entries.extend(part.entries)
                state.unchanged.extend(part.unchanged)
            yield state

    def _parts(self) -> Iterator[DocumentState]:
        last: DocumentState | None = None
        rows = 0
        for number in self._chunks:
            parts = _decode_states(_read_chunk(self._replica, self._stream, number))
            for index, part in enumerate(parts):
                is_enough = self._limit is not None and rows >= self._limit
                if is_enough and last is not None and _may_pause_between(last, part, is_blank=self._is_blank):
                    self.next_collection = part.collection
                    self.rest_of_chunk = parts[index:] if index else []
                    return
                rows += 1 + len(part.entries) + len(part.unchanged)
                last = part
                yield part
            self.chunks_read += 1


def _may_pause_between(one: DocumentState, following: DocumentState, *, is_blank: bool) -> bool:
    """Carrying out an erasure needs the whole clock of its collection. A blank partition has nothing to erase meanwhile."""
    if one.collection != following.collection:
        return True
    return (is_blank or one.collection != ERASURES) and one.document != following.document


def install(
    replica: Replica, end: SnapshotEnd, chunks: list[int], *, limit: int | None = None, began_at: int | None = None, is_blank: bool = False
) -> list[int]:
    """Merge about `limit` documents and entries, or all, into the current batch. Returns the chunks that remain.

    After an earlier step, `began_at` is the replica's revision before the first. `is_blank` tells that the
    snapshot is the first thing that a new partition has received.
    """
    staged = StagedDocuments(replica, end.stream, chunks, limit, is_blank=is_blank)
    erased: list[str] = []
    for collection, states in groupby(staged, lambda state: state.collection):
        before = replica.clock(collection)
        if descends(before.seen, end.clocks[collection].heads):
            continue
        revision = replica.revision if began_at is None else began_at
        load = _as_new if is_blank and collection == ERASURES else _prefetched
        changed = (state for state in states if not _is_known_erasure(state, before.seen))
        replica.join(collection, end.clocks[collection], load(replica, changed))
        if collection == staged.next_collection:
            replica.clocks[collection] = before
        elif collection == ERASURES:
            erased = _to_acknowledge(replica) if is_blank else id_scans.changed_after(replica, ERASURES, revision)
            for subject in erased:
                replica.on_erasure(subject, before.seen)
    discard_chunks(replica, end.stream, chunks[: staged.chunks_read])
    remaining = chunks[staged.chunks_read :]
    if staged.rest_of_chunk:
        replica.execute(f"UPDATE $snapshot_chunks SET data = ? {_CHUNK}", encode(staged.rest_of_chunk), end.stream, remaining[0])
    if not remaining:
        if began_at is not None and not is_blank:  # an earlier step has merged the erasures
            erased = id_scans.changed_after(replica, ERASURES, began_at)
        _finish(replica, end, erased)
    return remaining


def _is_known_erasure(state: DocumentState, seen: Vector) -> bool:
    """Whether this is an erasure record without changes beyond `seen`. Each of its changes adds an entry.

    A new replica gets all records from each of its peers, and would merge them again in one transaction.
    """
    is_record = state.collection == ERASURES and not state.document.startswith(DocumentPrefix.INTERNAL)
    has_entries = bool(state.entries or state.unchanged)
    return is_record and has_entries and all(is_covered(entry, seen) for entry in state.entries)


def _to_acknowledge(replica: Replica) -> list[str]:
    """Return the subjects whose erasures wait for a new store. The others need no work at all."""
    store = replica.store
    select = "SELECT document, data FROM $entries WHERE {scope} AND collection = ? AND (stamp > ? OR %s)"
    since = make(int((store.created - SKEW_S) * 1000))
    rows = replica.query(select % MENTIONS[replica.database.engine], ERASURES, since, store.lineage.encode())
    requests = ((subject, request_in(decode_entry(data))) for subject, data in rows)
    return sorted({subject for subject, request in requests if request and request.concerns(store.lineage, store.created)})


def _as_new(replica: Replica, states: Iterator[DocumentState]) -> Iterator[DocumentState]:
    """Skip looking for our own copies."""
    for state in states:
        replica.substitute(DocumentKey(state.collection, state.document), Document())
        yield state


def _prefetched(replica: Replica, states: Iterator[DocumentState]) -> Iterator[DocumentState]:
    """Load our own copies with one statement for many documents."""
    for some in batched(states, PREFETCH_DOCUMENTS, strict=False):
        replica.store.prefetch(DocumentKey(state.collection, state.document) for state in some)
        for state in some:
            key = DocumentKey(state.collection, state.document)
            try:
                replica.document(key)
            except damage.DAMAGE:
                with damage.left_out(replica, key):
                    yield state
            else:
                yield state


def _finish(replica: Replica, end: SnapshotEnd, erased: list[str]) -> None:
    for collection, clock in end.clocks.items():
        if not descends(replica.clock(collection).seen, clock.heads):  # none of a partition's documents may have changed
            replica.join(collection, clock, ())
    for subject in erased:
        scrub_log(replica, subject)
    replica.installs += 1
    replica.merged_at = replica.store.environment.wall_time()
    replica.store.stats.snapshots += 1


def discard_chunks(replica: Replica, stream: int, chunks: list[int]) -> None:
    if chunks:
        delete = "DELETE FROM $snapshot_chunks WHERE {scope} AND stream = ? AND number BETWEEN ? AND ?"
        replica.execute(delete, stream, chunks[0], chunks[-1])
