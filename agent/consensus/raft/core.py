"""A Raft replica, driven through `step`. `consensus/replica/io.py` defines the host contract."""

from math import inf

from agent.consensus.raft.config import RaftConfig
from agent.consensus.raft.context import FOLLOWER, LEADER, Counters, RaftContext, Rng
from agent.consensus.raft.fast.submissions import Submissions
from agent.consensus.raft.follower import Follower
from agent.consensus.raft.leader import Leader
from agent.consensus.raft.log import FREED_MAX, RaftLog
from agent.consensus.raft.messages import (
    Append,
    AppendReply,
    FastRecord,
    FastReply,
    Gone,
    Heartbeat,
    HeartbeatReply,
    Message,
    ReadReply,
    ReadRequest,
    SnapshotChunk,
    SnapshotReply,
    TimeoutNow,
    VoteReply,
    VoteRequest,
)
from agent.consensus.raft.progress import Progress
from agent.consensus.raft.reads import Reads
from agent.consensus.raft.replication import Replication
from agent.consensus.raft.transfer import Handover
from agent.consensus.raft.votes import Elections
from agent.consensus.replica.io import (
    Applied,
    Change,
    Chunk,
    Compact,
    Effect,
    FastPropose,
    Input,
    Propose,
    Read,
    Receive,
    SnapshotStored,
    SnapshotTaken,
    Storage,
    Stored,
    Transfer,
    Unreachable,
    Wake,
)
from agent.consensus.replica.log import Entry, Members, Recovered


class Raft:
    """The replica with ID `me`. If the `recovered` state has no members, it waits to be added to a group.

    This class only dispatches. `step` passes an input to the part that handles it: `Elections`, `Leader`, `Follower`, `Reads`,
    `Submissions` or `Handover`. The parts share one `RaftContext`, which collects their effects and returns them at the end of the step.
    """

    def __init__(self, me: int, config: RaftConfig, random: Rng, recovered: Recovered, now: float) -> None:
        context = RaftContext(me, config, random, recovered, now)
        self._context = context
        self._replication = Replication(context)
        self._reads = Reads(context)
        self._handover = Handover(context, self._replication)
        self._leader = Leader(context, self._replication, self._reads, self._handover)
        self._follower = Follower(context)
        self._elections = Elections(context)
        self._elections.won = self._leader.begin
        self._elections.lead_ends = self._leader.end
        self._elections.leader_changed = self._on_leader_changed
        self._submissions = Submissions(context)
        context.watched = self._on_delivering
        if context.members.voters == (me,):
            # A sole voter has no other leader's lease to wait out.
            context.deadline = now
        context.deliver()

    def _on_leader_changed(self) -> None:
        self._follower.on_leader_changed()
        self._reads.on_leader_changed()
        self._submissions.on_leader_changed()

    def _on_delivering(self, entries: tuple[Entry, ...]) -> None:
        if not self._submissions.is_empty:
            self._submissions.on_delivered(entries)

    def begin_epoch(self, lead: bool) -> None:
        """Continue from a previous epoch within the same process (`consensus/modes/core`).

        No lease exists in the new epoch, so the previous leader (`lead`) may campaign and the others may vote immediately.
        """
        context = self._context
        context.last_contact_at = -inf
        if lead:
            context.deadline = context.now

    def open_fast(self, is_open: bool) -> None:
        """Set whether this replica, as leader, accepts fast path commands. If not, it only appends them to the log."""
        self._context.fast_open = is_open

    # -- queries

    @property
    def me(self) -> int:
        return self._context.me

    @property
    def leader(self) -> int:
        return self._context.leader

    @property
    def commit(self) -> int:
        return self._context.commit

    @property
    def term(self) -> int:
        return self._context.term

    @property
    def role(self) -> str:
        """follower, candidate, leader, learner or removed."""
        return self._context.role_name

    @property
    def members(self) -> Members:
        """The effective membership: the latest in the log, committed or not."""
        return self._context.members

    @property
    def log(self) -> RaftLog:
        """The log. Callers must not modify it."""
        return self._context.log

    @property
    def progress(self) -> dict[int, Progress]:
        """Replication progress by peer, empty unless leader. Callers must not modify it."""
        return self._replication.progress

    @property
    def counters(self) -> Counters:
        return self._context.counters

    @property
    def lease_until(self) -> float:
        """When the leader lease expires, or minus infinity if there is none."""
        return self._leader.lease_until if self._context.role == LEADER else -inf

    def next_wake(self) -> float:
        context = self._context
        if context.role == LEADER:
            return self._leader.wake_at
        return min(self._elections.wake_at, self._reads.wake_at, self._submissions.wake_at)

    # -- the step

    def step(self, now: float, event: Input) -> tuple[Effect, ...]:
        context = self._context
        assert now >= context.now, "time went back"
        context.now = now
        if context.log.forgotten:
            del context.log.forgotten[-FREED_MAX:]
        if isinstance(event, Receive):
            self._on_receive(event.sender, event.message)
        elif isinstance(event, Propose):
            if context.role == LEADER:
                self._leader.on_propose(event)
            else:
                for ticket, _ in event.items:
                    context.refuse(ticket, "not_leader")
        elif isinstance(event, Stored):
            self._on_stored(event.number)
        elif isinstance(event, Wake):
            self._on_wake()
        elif isinstance(event, Read):
            if context.role == LEADER:
                self._leader.on_read((0, event.ticket, event.lease))
            else:
                self._reads.forward(event)
        elif isinstance(event, FastPropose):
            self._on_fast_propose(event)
        elif isinstance(event, Applied):
            context.applied = max(context.applied, event.index)
        else:
            self._on_other(event)
        if context.held and context.held[0][0] <= context.stored:
            # Release messages queued in this step whose state is already durable.
            context.stored_up_to(context.stored)
            self._receive_self_messages()
        if context.resign:
            reason, context.resign = context.resign, ""
            if context.role == LEADER:
                self._elections.become_follower(context.term, 0, reason)
        return context.finish()

    def _on_stored(self, number: int) -> None:
        context = self._context
        context.stored_up_to(number)
        # The slow write has finished. The host reports again if the next one is slow.
        context.disk_s = 0.0
        self._elections.on_stored()
        if context.role == LEADER:
            self._leader.on_stored()
        else:
            self._follower.on_stored()
        self._receive_self_messages()

    def _receive_self_messages(self) -> None:
        context = self._context
        if context.to_self:
            messages, context.to_self = context.to_self, []
            for message in messages:
                self._on_receive(context.me, message)

    def _on_fast_propose(self, event: FastPropose) -> None:
        if self._context.role == LEADER:
            # At the leader, the ordered path already takes only one round trip.
            items = tuple([(ticket, command) for ticket, command, _ in event.items])
            self._leader.on_propose(Propose(items, keys=tuple([keys for _, _, keys in event.items])))
            return
        own = self._submissions.on_propose(event)
        if own is not None:
            self._submissions.on_record(self._context.me, own)

    def _on_wake(self) -> None:
        if self._context.role == LEADER:
            self._leader.on_wake()
        else:
            self._reads.on_wake()
            self._submissions.on_wake()
            self._elections.on_wake()

    def _on_other(self, event: Input) -> None:
        context = self._context
        is_leader = context.role == LEADER
        if isinstance(event, Storage):
            self._on_storage(event)
        elif isinstance(event, SnapshotTaken):
            self._on_snapshot_taken(event)
        elif isinstance(event, SnapshotStored):
            self._follower.on_snapshot_stored(event)
        elif isinstance(event, Chunk):
            if is_leader:
                self._replication.on_chunk(event)
        elif isinstance(event, Change):
            if is_leader and self._handover.target:
                context.refuse(event.ticket, "transferring")
            elif is_leader:
                self._leader.membership.on_change(event)
            else:
                context.refuse(event.ticket, "not_leader")
        elif isinstance(event, Transfer):
            if is_leader:
                self._handover.on_transfer(event)
            else:
                context.refuse(event.ticket, "not_leader")
        elif isinstance(event, Unreachable):
            if is_leader:
                self._replication.on_unreachable(event.peer)
        else:
            raise AssertionError(f"no input: {event!r}")

    def _on_storage(self, event: Storage) -> None:
        context = self._context
        could_campaign = self._elections.may_campaign
        context.writable = event.writable
        context.disk_s = event.slow_s
        if self._elections.may_campaign and not could_campaign and context.role == FOLLOWER:
            self._elections.arm()

    def _on_snapshot_taken(self, event: SnapshotTaken) -> None:
        context = self._context
        log = context.log
        meta = event.meta
        known = log.snapshot
        if meta.index < known.index or (meta.index == known.index and (known.digest or not known.size)) or meta.index > context.commit:
            # Ignore old snapshots. One at the same index only replaces an epoch's placeholder metadata (`consensus/modes/core`).
            return
        log.snapshot = meta
        config = context.config
        point = log.compaction_point(meta.index, config.margin_entries, config.margin_bytes)
        if context.role == LEADER:
            point = self._replication.compaction_floor(point, meta.index)
        # Compacting past the durable index would leave a gap in the on-disk log.
        point = min(point, log.stable)
        if point > log.offset:
            log.compact(point)
            context.out.append(Compact(point))

    # -- messages

    def _on_receive(self, sender: int, message: object) -> None:
        context = self._context
        if isinstance(message, Append | Heartbeat | SnapshotChunk):
            self._on_leader_message(sender, message)
        elif isinstance(message, AppendReply | HeartbeatReply | SnapshotReply):
            self._on_reply(sender, message)
        elif isinstance(message, VoteRequest):
            if context.role == LEADER:
                self._leader.on_non_member(sender)
            self._elections.on_vote_request(sender, message)
        elif isinstance(message, VoteReply):
            self._elections.on_vote_reply(sender, message)
        elif isinstance(message, ReadRequest):
            if context.role == LEADER and message.term == context.term:
                self._leader.on_read((sender, message.number, message.lease))
            elif message.term <= context.term:
                context.send(sender, ReadReply(context.term, message.number, 0, ok=False))
        elif isinstance(message, ReadReply):
            if message.term == context.term or not message.ok:
                self._reads.on_reply(message)
        elif isinstance(message, TimeoutNow):
            if message.term == context.term:
                self._elections.on_timeout_now(sender)
        elif isinstance(message, FastRecord):
            if context.role == LEADER and message.term == context.term:
                self._leader.on_record(sender, message)
            else:
                self._submissions.on_record(sender, message)
        elif isinstance(message, FastReply):
            self._submissions.on_reply(sender, message)
        elif isinstance(message, Gone):
            self._on_gone(message)
        else:
            raise AssertionError(f"no message: {message!r}")

    def _on_leader_message(self, sender: int, message: Append | Heartbeat | SnapshotChunk) -> None:
        context = self._context
        if message.term < context.term:
            # The sender was deposed, or our term is ahead of it. The reply carries our term, which makes it step down.
            context.send(sender, AppendReply(context.term, 0, ok=False))
            return
        if message.term > context.term or context.leader != sender or context.role != FOLLOWER:
            assert context.role != LEADER or message.term > context.term, "two leaders in a term"
            self._elections.become_follower(message.term, sender)
        context.removed = False
        self._elections.on_leader_contact()
        if isinstance(message, Append):
            self._follower.on_append(sender, message)
        elif isinstance(message, Heartbeat):
            self._follower.on_heartbeat(sender, message)
            self._submissions.on_heartbeat()
        else:
            self._follower.on_chunk(sender, message)

    def _on_reply(self, sender: int, message: AppendReply | HeartbeatReply | SnapshotReply) -> None:
        context = self._context
        if message.term > context.term:
            self._elections.become_follower(message.term, 0, "a higher term")
        elif message.term < context.term or context.role != LEADER:
            context.counters.ignored += 1
        elif isinstance(message, AppendReply):
            self._leader.on_append_reply(sender, message)
        elif isinstance(message, HeartbeatReply):
            self._leader.on_heartbeat_reply(sender, message)
        else:
            self._leader.on_snapshot_reply(sender, message)

    def _on_gone(self, message: Gone) -> None:
        context = self._context
        if message.term >= context.term and message.index >= context.log.members_index and context.role != LEADER:
            context.removed = True
            if context.role != FOLLOWER:
                self._elections.become_follower(context.term, 0, "removed from the group")


__all__ = ["Message", "Raft"]
