"""Serves one peer's subscription: from the change log if it reaches back far enough, otherwise from a snapshot."""

import zlib
from collections import deque
from collections.abc import Generator, Iterator
from contextlib import closing
from typing import Final

from msgspec import Raw
from msgspec.msgpack import encode

from agent.core.clocks.vector import Vector, descends, merge
from agent.core.replication.clock import is_next
from agent.core.replication.messages import Changes, DocumentState, SnapshotChunk, SnapshotEnd, StreamMessage, Subscribe
from agent.documents.erasure import ERASURES
from agent.documents.replica import Replica, decode_change, decode_entry, decode_version, read_clocks
from agent.documents.storage.database import Database

BATCH_BYTES: Final = 256 * 1024
BATCH_ROWS: Final = 256
WINDOW_BYTES: Final = 4 * 1024 * 1024
ENTRY_ID_BYTES: Final = 24


class Sender:
    def __init__(self, replica: Replica, region: str, request: Subscribe) -> None:
        self.stream = request.stream
        self.number = 0
        self._replica = replica
        self._region = region
        self._excluded = set(request.excluded)
        self._seen = request.seen
        """The peer's version vectors, once it has received everything in flight."""
        self._cursor: int | None = None
        self._snapshot: Generator[StreamMessage, None, None] | None = None
        self._in_flight: deque[tuple[int, int]] = deque()
        self._in_flight_bytes = 0
        self._deflate = zlib.compressobj(3)

    @property
    def has_work(self) -> bool:
        behind = self._snapshot is not None or self._cursor is None or self._cursor < self._replica.revision
        return behind and self._in_flight_bytes < WINDOW_BYTES

    def peer_has(self, collection: str, version: Vector) -> None:
        self._seen[collection] = merge(self._seen.get(collection, {}), version)

    def acknowledge(self, number: int) -> None:
        while self._in_flight and self._in_flight[0][0] <= number:
            self._in_flight_bytes -= self._in_flight.popleft()[1]

    def close(self) -> None:
        if self._snapshot is not None:
            self._snapshot.close()
            self._snapshot = None

    def next_message(self) -> bytes | None:
        """Do a bounded amount of work. Call only between transactions, so that nothing uncommitted leaves this replica."""
        message = next(self._snapshot) if self._snapshot is not None else self._next_changes()
        if message is None:
            return None
        if isinstance(message, SnapshotEnd):
            self.close()
        data = encode(message)
        self.number += 1
        self._in_flight.append((self.number, len(data)))
        self._in_flight_bytes += len(data)
        return data

    def _allows(self, collection: str) -> bool:
        config = self._replica.config
        return collection not in self._excluded and config.allows(collection, self._region)

    def _seek(self) -> int | None:
        """The revision before the first change that the peer lacks. None if the log does not hold all that it lacks."""
        cursor = self._replica.revision
        select = "SELECT min(revision), count(*) FROM changes WHERE collection = ? AND origin = ? AND sequence > ? AND sequence <= ?"
        for collection, clock in self._replica.clocks.items():
            for origin, ours in clock.seen.items() if self._allows(collection) else ():
                theirs = self._seen.get(collection, {}).get(origin, 0)
                if theirs < ours:
                    ((first, count),) = self._replica.database.query(select, collection, origin, theirs, ours)
                    if count < ours - theirs:
                        return None
                    cursor = min(cursor, first - 1)
        return cursor

    def _read_log(self, after: int) -> list[tuple[int, bytes | None]]:
        """Large changes are left out, to bound memory."""
        select = "SELECT revision, CASE WHEN length(data) < 16384 THEN data END FROM changes WHERE revision > ? ORDER BY revision LIMIT ?"
        return self._replica.database.query(select, after, BATCH_ROWS)

    def _next_changes(self) -> Changes | None:
        rows = self._read_log(self._cursor) if self._cursor is not None else []
        if self._cursor is None or not rows or rows[0][0] != self._cursor + 1:
            # A new subscription, or a gap that trimming or an installed snapshot left in the log.
            self._cursor = self._seek()
            if self._cursor is None:
                self._snapshot = self._snapshot_messages()
            return None
        changes, size = [], 0
        for revision, data in rows:
            if revision != self._cursor + 1 or size >= BATCH_BYTES:
                break
            data = data or self._replica.database.query("SELECT data FROM changes WHERE revision = ?", revision)[0][0]
            change = decode_change(data)
            seen = self._seen.setdefault(change.collection, {})
            if self._allows(change.collection) and is_next(seen, change):
                seen[change.origin] = change.sequence
                changes.append(Raw(data))
            size += len(data)
            self._cursor = revision
        if not changes:
            return None
        return Changes(self.stream, self.number + 1, self._deflate.compress(encode(changes)) + self._deflate.flush(zlib.Z_SYNC_FLUSH))

    def _snapshot_messages(self) -> Generator[StreamMessage, None, None]:
        with closing(self._replica.database.reader()) as reader:
            ((revision, stamp),) = reader.query("SELECT revision, stamp FROM replica")
            seen = {name: dict(vector) for name, vector in self._seen.items()}
            clocks = {
                name: clock
                for name, clock in read_clocks(reader).items()
                if self._allows(name) and not descends(seen.get(name, {}), clock.heads)
            }
            # Erasures go first, or the peer would apply them to data that was written after them.
            for collection in sorted(clocks, key=lambda name: (name != ERASURES, name)):
                for states in _changed_documents(reader, collection, seen.get(collection, {})):
                    yield SnapshotChunk(self.stream, self.number + 1, states)
        for collection, clock in clocks.items():
            self.peer_has(collection, clock.seen)
        self._cursor = revision
        yield SnapshotEnd(self.stream, self.number + 1, clocks, stamp)


def _changed_documents(reader: Database, collection: str, seen: Vector) -> Iterator[list[DocumentState]]:
    """Batches of the documents that have changed beyond `seen`."""
    name = ""
    select = "SELECT id, version FROM documents WHERE collection = ? AND id > ? ORDER BY id LIMIT ?"
    while rows := reader.query(select, collection, name, BATCH_ROWS):
        batch, size = [], 0
        for name, version in rows:
            if descends(seen, decode_version(version)):
                continue
            batch.append(DocumentState(collection, name, [], []))
            for (data,) in reader.query("SELECT data FROM entries WHERE collection = ? AND document = ?", collection, name):
                if size >= BATCH_BYTES:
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
