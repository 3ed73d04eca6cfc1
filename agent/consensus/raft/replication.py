"""The leader's side of log replication: probing, pipelining, flow control (10.2.1) and chunked snapshots."""

from typing import Final

from agent.consensus.raft.context import RaftContext
from agent.consensus.raft.messages import Append, AppendReply, SnapshotChunk, SnapshotReply
from agent.consensus.raft.progress import PROBE, REPLICATE, SNAPSHOT, Progress
from agent.consensus.replica.io import Chunk, ReadChunk

MARGINS_MIN: Final = 4
MARGINS_MAX: Final = 32


class Replication:
    """`progress` tracks every other member. `match` holds the durable index of every member, including the leader."""

    def __init__(self, context: RaftContext) -> None:
        self._context = context
        self.progress: dict[int, Progress] = {}
        self.match: dict[int, int] = {}

    def begin(self) -> None:
        """Reset all progress on becoming leader."""
        self.progress = {}
        self.match = {}
        self.follow_members()

    def end(self) -> None:
        self.progress = {}
        self.match = {}

    def follow_members(self) -> None:
        """Start tracking added members and drop removed ones."""
        context = self._context
        members = context.members
        wanted = {*members.voters, *members.outgoing, *members.learners} - {context.me}
        for member in [peer for peer in self.progress if peer not in wanted]:
            del self.progress[member]
            self.match.pop(member, None)
        for member in sorted(wanted - self.progress.keys()):
            self.progress[member] = Progress(context.log.last + 1, context.now)
            self.match[member] = 0
        self.match[context.me] = context.log.stable

    # -- entries

    def send_all(self) -> None:
        """Send new entries to every follower."""
        for member, progress in self.progress.items():
            self.send_entries(member, progress)

    def send_entries(self, member: int, progress: Progress, empty: bool = False) -> None:
        """Send as many entries as the window allows. `empty` forces a message, to find the match point or report the commit index."""
        context = self._context
        log = context.log
        config = context.config
        while progress.state != SNAPSHOT and not progress.paused:
            if progress.next <= log.offset:
                self._offer_snapshot(member, progress)
                return
            if progress.state == REPLICATE and (progress.next > log.last or self._is_full(progress)):
                break
            self._send(member, progress, config.max_batch_bytes)
            empty = False
        if empty and progress.state == REPLICATE:
            self._send(member, progress, 0)

    def _is_full(self, progress: Progress) -> bool:
        config = self._context.config
        return len(progress.inflight) >= config.max_inflight or progress.inflight_bytes >= config.max_inflight_bytes

    def _send(self, member: int, progress: Progress, bytes_max: int) -> None:
        context = self._context
        log = context.log
        previous = progress.next - 1
        entries = log.batch(progress.next, bytes_max) if bytes_max else ()
        context.send(member, Append(context.term, previous, log.term(previous), context.commit, entries))
        progress.commit_sent = context.commit
        if progress.state == PROBE:
            progress.paused = True
        elif entries:
            last = previous + len(entries)
            progress.note_sent(last, log.batch_bytes(progress.next, last))
            progress.next = last + 1

    def send_commit(self) -> None:
        """Send the commit index to followers that lack it and will not get it with the next entries."""
        context = self._context
        for member, progress in self.progress.items():
            if progress.commit_sent < context.commit and progress.state == REPLICATE and not self._is_full(progress):
                self._send(member, progress, 0)

    def on_reply(self, member: int, progress: Progress, message: AppendReply) -> bool:
        """Handle an append reply and return whether the match index advanced."""
        log = self._context.log
        if not message.ok:
            hint = message.hint_index
            if message.hint_term > 0:
                hint, _ = log.conflict(min(hint, log.last), message.hint_term)
            if progress.decrease(message.index, hint):
                self.send_entries(member, progress)
            return False
        if message.index > log.last:
            return False
        advanced = progress.update(message.index)
        self.match[member] = progress.match
        if progress.state == REPLICATE:
            progress.free_up_to(message.index)
        elif progress.state == PROBE:
            if progress.match == message.index:
                progress.become_replicate()
        elif progress.match >= log.offset or (progress.meta is not None and progress.match >= progress.meta.index):
            # The follower has the snapshot. If the log was compacted further meanwhile, a newer one follows.
            progress.become_replicate()
        return advanced

    def on_heartbeat_reply(self, member: int, progress: Progress) -> None:
        """Resume a responsive follower. One append reveals whether earlier ones were lost."""
        if progress.state == SNAPSHOT:
            return
        progress.paused = False
        if progress.match < self._context.log.last or progress.state == PROBE:
            self.send_entries(member, progress, empty=True)

    def on_unreachable(self, member: int) -> None:
        """Assume that pipelined appends were lost, and probe again from the match index."""
        progress = self.progress.get(member)
        if progress is not None and progress.state == REPLICATE:
            progress.become_probe()
            progress.paused = True

    # -- snapshots

    def _offer_snapshot(self, member: int, progress: Progress) -> None:
        """Offer a snapshot, but only to a follower that has responded in this term."""
        if progress.has_responded:
            progress.become_snapshot(self._context.log.snapshot)
            self._offer(member, progress)

    def _offer(self, member: int, progress: Progress) -> None:
        context = self._context
        meta = progress.meta
        assert meta is not None
        progress.chunk_at = context.now
        progress.requested_offset = -1
        context.send(member, SnapshotChunk(context.term, meta, 0, b"", last=not meta.size))

    def on_snapshot_reply(self, member: int, progress: Progress, message: SnapshotReply) -> None:
        """Request the chunk at the follower's offset from the host."""
        context = self._context
        meta = progress.meta
        if meta is None or meta.index != message.index:
            return
        if message.offset <= progress.requested_offset:
            # Ignore duplicates. Each would trigger a duplicate chunk and another duplicate reply, indefinitely.
            return
        progress.offset = message.offset
        progress.chunk_at = context.now
        if message.offset < meta.size:
            progress.requested_offset = message.offset
            size = min(context.config.snapshot_chunk_bytes, meta.size - message.offset)
            context.out.append(ReadChunk(member, meta, message.offset, size))
        elif not meta.size and not message.offset:
            self._offer(member, progress)

    def on_chunk(self, event: Chunk) -> None:
        """Send a chunk that the host has read."""
        context = self._context
        progress = self.progress.get(event.to)
        if progress is None or progress.meta != event.meta or progress.offset != event.offset:
            return
        progress.chunk_at = context.now
        if event.data is None:
            # The snapshot was deleted. The next retry offers the newest one.
            progress.become_snapshot(context.log.snapshot)
            return
        last = event.offset + len(event.data) >= event.meta.size
        context.send(event.to, SnapshotChunk(context.term, event.meta, event.offset, event.data, last))

    def repeat_offers(self) -> None:
        """Retry snapshot transfers that timed out."""
        context = self._context
        for member, progress in self.progress.items():
            if progress.state == SNAPSHOT and context.now - progress.chunk_at >= context.config.snapshot_retry_s:
                self._offer(member, progress)

    def compaction_floor(self, point: int, index: int) -> int:
        """Lower the compaction point to keep entries that responsive followers need.

        A follower that is sent a large snapshot needs the entries written meanwhile, or it would be sent one snapshot after another. So
        the leader keeps as much as the snapshot's size, within `MARGINS_MIN` and `MARGINS_MAX` times the margins.
        """
        context = self._context
        config = context.config
        lowest = point
        for progress in self.progress.values():
            if context.now - progress.last_contact_at <= config.election_s and progress.has_responded:
                reached = progress.meta.index if progress.meta is not None else progress.match
                lowest = min(lowest, reached)
        snapshot_margins = context.log.snapshot.size // max(config.margin_bytes, 1)
        margins = min(max(snapshot_margins, MARGINS_MIN), MARGINS_MAX)
        return max(lowest, context.log.compaction_point(index, margins * config.margin_entries, margins * config.margin_bytes))
