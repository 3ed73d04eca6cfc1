"""Serves one peer's subscription: from the change log if it reaches back far enough, otherwise from a snapshot."""

import zlib
from collections import deque
from collections.abc import Generator
from contextlib import closing
from typing import Final

from msgspec import Raw
from msgspec.msgpack import encode

from agent.core.clocks.vector import Vector, descends, merge
from agent.core.replication.clock import is_next
from agent.core.replication.messages import Changes, SnapshotChunk, SnapshotEnd, StreamMessage, Subscribe
from agent.documents.replica import ERASURES, Replica, decode_change
from agent.documents.replication.snapshots import changed_documents

BATCH_BYTES: Final = 256 * 1024
BATCH_ROWS: Final = 256
SNAPSHOTS_MAX: Final = 4
"""How many snapshots an agent sends at once. Each holds a database connection."""


class Sender:
    def __init__(self, replica: Replica, region: str, request: Subscribe, snapshotting: "set[Sender]") -> None:
        """`snapshotting` is shared by the agent's senders."""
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
        self._snapshotting = snapshotting
        self._needs_snapshot = False
        self._installs = replica.installs
        self._deflate = zlib.compressobj(3, wbits=replica.deflate_bits, memLevel=replica.deflate_bits - 7)

    @property
    def has_work(self) -> bool:
        if self._needs_snapshot:
            return len(self._snapshotting) < SNAPSHOTS_MAX
        behind = self._cursor is None or self._cursor < self._replica.log_end or self._installs != self._replica.installs
        return behind and self._in_flight_bytes < self._replica.window_bytes

    def peer_has(self, collection: str, version: Vector) -> None:
        self._seen[collection] = merge(self._seen.get(collection, {}), version)

    def acknowledge(self, number: int) -> None:
        while self._in_flight and self._in_flight[0][0] <= number:
            self._in_flight_bytes -= self._in_flight.popleft()[1]

    def close(self) -> None:
        if self._snapshot is not None:
            self._snapshot.close()
            self._snapshot = None
            self._snapshotting.discard(self)

    def next_message(self) -> bytes | None:
        """Do a bounded amount of work. Call only between transactions, so that nothing uncommitted leaves this replica."""
        if self._needs_snapshot:
            self._needs_snapshot, self._snapshot = False, self._snapshot_messages()
            self._snapshotting.add(self)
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
        """The log position before the first change that the peer lacks. None if the log lacks one that a snapshot would have."""
        replica = self._replica
        cursor = min(replica.log_end, replica.waiting_from - 1)
        select = "SELECT min(revision), count(*) FROM $changes WHERE {scope} AND collection = ? AND origin = ?"
        for collection, clock in replica.clocks.items():
            for origin, ours in clock.seen.items() if self._allows(collection) else ():
                theirs = self._seen.get(collection, {}).get(origin, 0)
                if theirs < ours:
                    ((first, count),) = replica.query(select + " AND sequence > ? AND sequence <= ?", collection, origin, theirs, ours)
                    if count < ours - theirs:
                        return None
                    cursor = min(cursor, first - 1)
        return cursor

    def _next_changes(self) -> Changes | None:
        replica = self._replica
        rows = replica.read_log(self._cursor, BATCH_ROWS) if self._cursor is not None and self._installs == replica.installs else []
        if self._cursor is None or not rows or rows[0][0] != self._cursor + 1:
            # A new subscription, or a gap that trimming or an installed snapshot left in the log.
            self._cursor, self._installs = self._seek(), replica.installs
            self._needs_snapshot = self._cursor is None
            return None
        changes, size = [], 0
        for position, data, change in rows:
            if position != self._cursor + 1 or size >= BATCH_BYTES:
                break
            data = data or replica.query("SELECT data FROM $changes WHERE {scope} AND revision = ?", position)[0][0]
            change = change or decode_change(data)
            seen = self._seen.setdefault(change.collection, {})
            if self._allows(change.collection) and is_next(seen, change):
                seen[change.origin] = change.sequence
                changes.append(Raw(data))
            size += len(data)
            self._cursor = position
        if not changes:
            return None
        return Changes(self.stream, self.number + 1, self._deflate.compress(encode(changes)) + self._deflate.flush(zlib.Z_SYNC_FLUSH))

    def _snapshot_messages(self) -> Generator[StreamMessage, None, None]:
        replica = self._replica
        with closing(replica.database.reader()) as reader:
            cut = replica.cut(reader)
            seen = {name: dict(vector) for name, vector in self._seen.items()}
            clocks = {
                name: clock for name, clock in cut.clocks.items() if self._allows(name) and not descends(seen.get(name, {}), clock.heads)
            }
            # Erasures go first, or the peer would apply them to data that was written after them.
            for collection in sorted(clocks, key=lambda name: (name != ERASURES, name)):
                for states in changed_documents(replica, reader, collection, seen.get(collection, {}), BATCH_BYTES):
                    yield SnapshotChunk(self.stream, self.number + 1, states)
        for collection, clock in clocks.items():
            self.peer_has(collection, clock.seen)
        yield SnapshotEnd(self.stream, self.number + 1, clocks, cut.stamp, {name: cut.after[name] for name in clocks.keys() & cut.after})
