"""Installs a peer's snapshot from its stored chunks.

A replica that serves requests installs a partition's snapshot in one transaction, so that readers never see part of it. One that is
still catching up has no readers, and takes a few chunks at a time. A collection's clock advances with its last document.
"""

from collections.abc import Iterator
from itertools import groupby, islice
from typing import Final

from msgspec.msgpack import Decoder

from agent.core.clocks.vector import descends
from agent.core.replication.messages import DocumentState, SnapshotEnd
from agent.documents.erasure.removal import scrub_log
from agent.documents.keys import DocumentKey
from agent.documents.replica import ERASURES, Replica

PREFETCH_DOCUMENTS: Final = 256
_decode_states = Decoder(list[DocumentState]).decode
_SELECT_ERASED: Final = "SELECT id FROM $documents WHERE {scope} AND collection = ? AND revision > 0 AND revision > ?"


class StagedDocuments:
    """The documents of stored chunks, up to the first place after `limit` chunks at which an installation can pause."""

    def __init__(self, replica: Replica, stream: int, chunks: list[int], limit: int) -> None:
        self.chunks_read = 0
        self.next_collection = ""
        """The collection of the first document that was left out. Known once the iteration has ended."""
        self._replica = replica
        self._stream = stream
        self._chunks = chunks
        self._limit = limit

    def __iter__(self) -> Iterator[DocumentState]:
        for (collection, name), parts in groupby(self._parts(), lambda part: (part.collection, part.document)):
            state = DocumentState(collection, name, [], [])
            for part in parts:
                state.entries.extend(part.entries)
                state.unchanged.extend(part.unchanged)
            yield state

    def _parts(self) -> Iterator[DocumentState]:
        select = "SELECT data FROM $snapshot_chunks WHERE {scope} AND stream = ? AND number = ?"
        last: DocumentState | None = None
        for number in self._chunks:
            parts = _decode_states(self._replica.query(select, self._stream, number)[0][0])
            if self.chunks_read >= self._limit and last is not None and _may_pause_between(last, parts[0]):
                self.next_collection = parts[0].collection
                return
            self.chunks_read += 1
            yield from parts
            last = parts[-1]


def _may_pause_between(one: DocumentState, following: DocumentState) -> bool:
    """Carrying out an erasure needs the whole clock of its collection."""
    if one.collection != following.collection:
        return True
    return one.collection != ERASURES and one.document != following.document


def install(replica: Replica, end: SnapshotEnd, chunks: list[int], *, limit: int | None = None, is_resumed: bool = False) -> list[int]:
    """Merge about `limit` chunks, or all of them, into the current batch. Returns those that remain."""
    staged = StagedDocuments(replica, end.stream, chunks, len(chunks) if limit is None else limit)
    erased: list[str] = []
    for collection, states in groupby(staged, lambda state: state.collection):
        before = replica.clock(collection)
        if descends(before.seen, end.clocks[collection].heads):
            continue
        revision = replica.revision
        replica.join(collection, end.clocks[collection], end.stamp, _prefetched(replica, states))
        if collection == staged.next_collection:
            replica.clocks[collection] = before
        elif collection == ERASURES:
            erased = [subject for (subject,) in replica.query(_SELECT_ERASED, ERASURES, revision)]
            for subject in erased:
                replica.on_erasure(subject, before.seen)
    discard_chunks(replica, end.stream, chunks[: staged.chunks_read])
    remaining = chunks[staged.chunks_read :]
    if not remaining:
        if is_resumed:  # an earlier step has merged the erasures
            erased = [subject for (subject,) in replica.query(_SELECT_ERASED, ERASURES, 0)]
        _finish(replica, end, erased)
    return remaining


def _prefetched(replica: Replica, states: Iterator[DocumentState]) -> Iterator[DocumentState]:
    """Load our own copies with one statement for many documents."""
    while some := list(islice(states, PREFETCH_DOCUMENTS)):
        replica.store.prefetch(DocumentKey(state.collection, state.document) for state in some)
        yield from some


def _finish(replica: Replica, end: SnapshotEnd, erased: list[str]) -> None:
    for collection, clock in end.clocks.items():
        if not descends(replica.clock(collection).seen, clock.heads):  # none of a partition's documents may have changed
            replica.join(collection, clock, end.stamp, ())
    for subject in erased:
        scrub_log(replica, subject)
    replica.installs += 1
    replica.store.stats.snapshots += 1


def discard_chunks(replica: Replica, stream: int, chunks: list[int]) -> None:
    if chunks:
        delete = "DELETE FROM $snapshot_chunks WHERE {scope} AND stream = ? AND number BETWEEN ? AND ?"
        replica.execute(delete, stream, chunks[0], chunks[-1])
