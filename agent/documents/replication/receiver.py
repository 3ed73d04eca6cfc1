"""Applies the stream from one peer. A snapshot is staged on disk and merged in one transaction, so readers never see part of it."""

import zlib
from collections.abc import Iterator
from itertools import groupby

from msgspec import MsgspecError
from msgspec.msgpack import Decoder, encode

from agent.core.clocks.vector import descends
from agent.core.crdt.entries import Change
from agent.core.replication.clock import is_next
from agent.core.replication.messages import Changes, DocumentState, SnapshotChunk, SnapshotEnd, StreamMessage, Subscribe
from agent.documents.erasure import ERASURES, carry_out, scrub_log
from agent.documents.replica import Replica
from agent.documents.stats import DocumentStats
from agent.runtime.peers.wire import RECORD_BYTES_MAX

_decode_changes = Decoder(list[Change]).decode
_decode_states = Decoder(list[DocumentState]).decode


class Receiver:
    def __init__(self, replica: Replica, stats: DocumentStats, write_times: list[float]) -> None:
        """`write_times` collects the time at which each applied change was made."""
        self.stream = replica.random.getrandbits(62) + 1
        self.number = 0
        self.delivered: dict[str, dict[str, int]] = {}
        """What the last message shows the peer to hold, by collection."""
        self._replica = replica
        self._stats = stats
        self._write_times = write_times
        self._staged: list[int] = []
        self._inflate = zlib.decompressobj()

    def subscription(self) -> Subscribe:
        replica = self._replica
        excluded = [name for name in replica.config.collections if not replica.config.allows(name, replica.region)]
        return Subscribe(self.stream, {name: clock.seen for name, clock in replica.clocks.items()}, excluded)

    def receive(self, message: StreamMessage) -> bool:
        """False if something is missing before this message. The stream must then be replaced."""
        if message.number != self.number + 1:
            return False
        self.number, self.delivered = message.number, {}
        if isinstance(message, Changes):
            return self._apply(message)
        self._replica.begin()
        if not isinstance(message, SnapshotChunk):
            return self._install(message)
        if message.documents:
            values = self.stream, message.number, encode(message.documents)
            self._replica.database.execute("INSERT INTO snapshot_chunks VALUES (?, ?, ?)", *values)
            self._staged.append(message.number)
        return True

    def discard_staged(self) -> None:
        if self._staged:
            self._staged = []
            self._replica.begin()
            self._replica.database.execute("DELETE FROM snapshot_chunks WHERE stream = ?", self.stream)

    def _apply(self, message: Changes) -> bool:
        replica = self._replica
        try:
            changes = _decode_changes(self._inflate.decompress(message.data, RECORD_BYTES_MAX))
        except (zlib.error, MsgspecError, ValueError):
            return False
        replica.begin()
        for change in changes:
            self.delivered.setdefault(change.collection, {})[change.origin] = change.sequence
            seen = replica.clock(change.collection).seen
            if change.sequence <= seen.get(change.origin, 0):
                continue  # it has already arrived by another route
            if not is_next(seen, change):
                return False
            replica.apply(change)
            self._write_times.append(change.time)
            if change.collection == ERASURES:
                carry_out(replica, change.document)
        return True

    def _install(self, end: SnapshotEnd) -> bool:
        replica = self._replica
        if replica.database.query("SELECT count(*) FROM snapshot_chunks WHERE stream = ?", self.stream) != [(len(self._staged),)]:
            return False  # another agent took over replication and cleared them
        erased: list[str] = []
        for collection, states in groupby(self._staged_documents(), lambda state: state.collection):
            if descends(replica.clock(collection).seen, end.clocks[collection].heads):
                continue
            before = replica.revision
            replica.join(collection, end.clocks[collection], end.stamp, states)
            if collection == ERASURES:
                erased = [subject for (subject,) in replica.database.query("SELECT id FROM documents WHERE revision > ?", before)]
                for subject in erased:
                    carry_out(replica, subject)
        for subject in erased:
            scrub_log(replica, subject)
        self.discard_staged()
        self.delivered = {collection: clock.seen for collection, clock in end.clocks.items()}
        self._stats.snapshots += 1
        return True

    def _staged_documents(self) -> Iterator[DocumentState]:
        query, select = self._replica.database.query, "SELECT data FROM snapshot_chunks WHERE stream = ? AND number = ?"
        parts = (part for number in self._staged for part in _decode_states(query(select, self.stream, number)[0][0]))
        for key, group in groupby(parts, lambda part: (part.collection, part.document)):
            state = DocumentState(*key, [], [])
            for part in group:
                state.entries.extend(part.entries)
                state.unchanged.extend(part.unchanged)
            yield state
