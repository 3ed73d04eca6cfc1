"""The follower's side of log replication (3.5) and snapshot installation (5.3)."""

from agent.consensus.raft.context import RaftContext
from agent.consensus.raft.messages import Append, AppendReply, Heartbeat, HeartbeatReply, SnapshotChunk, SnapshotReply
from agent.consensus.replica.io import Compact, SnapshotStored, StoreChunk
from agent.consensus.replica.log import Entry, SnapshotMeta


class Follower:
    def __init__(self, context: RaftContext) -> None:
        self._context = context
        self._verified = 0
        """The log matches the current leader's up to this index."""
        self._ack_pending = False
        """Whether verified entries still need acknowledging once they are durable."""
        self._incoming: SnapshotMeta | None = None
        self._offset = 0
        self._installing = False
        self._compact: tuple[int, int] | None = None

    def on_leader_changed(self) -> None:
        """Reset the match point, which applied to the previous leader."""
        self._verified = 0
        self._ack_pending = False

    def on_append(self, sender: int, message: Append) -> None:
        context = self._context
        log = context.log
        if self._installing:
            # The state machine is being replaced; nothing may be delivered to it meanwhile.
            return
        prev = message.prev_index
        # Committed entries match in every possible leader's log, so they need no comparison.
        if prev >= context.commit and (prev > log.last or log.term(prev) != message.prev_term):
            index, term = log.conflict(min(prev, log.last), message.prev_term)
            context.send(sender, AppendReply(context.term, prev, ok=False, hint_index=index, hint_term=term))
            return
        committed_count = max(context.commit - prev, 0)
        new_entries = self._skip_known(message.entries[committed_count:])
        if new_entries:
            log.extend(new_entries)
        self._verified = max(self._verified, context.commit, prev + len(message.entries))
        context.commit_to(min(message.commit, self._verified))
        self._acknowledge(sender)

    def _skip_known(self, entries: tuple[Entry, ...]) -> tuple[Entry, ...]:
        """Return the entries not yet in the log, truncating the log at the first conflict."""
        context = self._context
        log = context.log
        for offset, entry in enumerate(entries):
            if entry.index > log.last:
                return entries[offset:]
            if log.term(entry.index) != entry.term:
                assert entry.index > context.commit, "the leader's entry conflicts with a committed one"
                log.cut(entry.index - 1)
                return entries[offset:]
        return ()

    def _acknowledge(self, leader: int) -> None:
        """Acknowledge now if all verified entries are durable. Otherwise `on_stored` does so."""
        context = self._context
        log = context.log
        self._ack_pending = self._verified > log.stable
        if not self._ack_pending:
            context.send(leader, AppendReply(context.term, self._verified))

    def on_stored(self) -> None:
        context = self._context
        log = context.log
        if self._ack_pending and context.leader and context.leader != context.me:
            self._ack_pending = self._verified > log.stable
            context.send(context.leader, AppendReply(context.term, min(self._verified, log.stable)))
        if self._compact is not None and self._compact[0] <= context.stored:
            context.out.append(Compact(self._compact[1]))
            self._compact = None

    def on_heartbeat(self, sender: int, message: Heartbeat) -> None:
        context = self._context
        if message.commit <= context.log.last and not self._installing:
            context.commit_to(message.commit)
        context.save_commit()
        context.send(sender, HeartbeatReply(context.term, message.round, message.sent, context.disk_s, context.writable))

    # -- snapshots

    def on_chunk(self, sender: int, message: SnapshotChunk) -> None:
        context = self._context
        meta = message.meta
        if self._installing:
            if self._incoming == meta:
                context.send(sender, SnapshotReply(context.term, meta.index, meta.size))
            return
        known = meta.index <= context.commit
        if not known and meta.index <= context.log.last and context.log.term(meta.index) == meta.term:
            # The log already covers the snapshot, which proves that those entries are committed.
            context.commit_to(meta.index)
            known = True
        if known:
            self._incoming = None
            self._verified = max(self._verified, context.commit)
            self._acknowledge(sender)
            return
        if self._incoming != meta:
            self._incoming, self._offset = meta, 0
        if message.offset == self._offset and (message.data or message.last):
            context.out.append(StoreChunk(meta, self._offset, message.data, message.last))
            self._offset += len(message.data)
            self._installing = message.last
        context.send(sender, SnapshotReply(context.term, meta.index, self._offset))

    def on_snapshot_stored(self, event: SnapshotStored) -> None:
        context = self._context
        if not self._installing or event.meta != self._incoming:
            return
        meta = event.meta
        self._installing = False
        self._incoming, self._offset = None, 0
        if not event.ok:
            if context.leader:
                context.send(context.leader, SnapshotReply(context.term, meta.index, 0))
            return
        context.log.restore(meta)
        context.commit = context.delivered = context.applied = meta.index
        context.hard_dirty = True
        self._compact = (context.number + 1, meta.index)
        self._verified = meta.index
        if context.leader and context.leader != context.me:
            context.send_when_durable(context.leader, AppendReply(context.term, meta.index))
