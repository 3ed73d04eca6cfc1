"""The leader role: proposals, commitment (3.6.2), heartbeats, the lease and stepping down without a quorum (6.2)."""

from collections.abc import Iterable
from math import inf
from typing import Final

from agent.consensus.raft import quorum
from agent.consensus.raft.context import LEADER, RaftContext
from agent.consensus.raft.fast.ordering import Ordering
from agent.consensus.raft.membership import Membership
from agent.consensus.raft.messages import AppendReply, FastRecord, Gone, Heartbeat, HeartbeatReply, SnapshotReply, WitnessedCommand
from agent.consensus.raft.progress import Progress
from agent.consensus.raft.reads import Asker, Reads
from agent.consensus.raft.replication import Replication
from agent.consensus.raft.transfer import Handover
from agent.consensus.replica.io import Propose, Proposed
from agent.consensus.replica.log import NOOP, Entry, Members

LATE_FACTOR: Final = 3
"""A wake-up this many heartbeats late means that the process was paused, and replies may be waiting in its sockets."""
READ_ROUND_WAIT_SHARE: Final = 0.1
"""Fraction of the heartbeat interval after which a read round sent to the fastest quorum is resent to all members."""


class Leader:
    """The leader's side of Raft, from `begin` to `end` of one term.

    It appends proposals to the log and has `Replication` send them. Each acknowledgement, including that of its own disk, calls `advance`,
    which commits what a quorum holds. `on_wake` sends heartbeats in numbered rounds. Their replies confirm the waiting reads and extend the
    lease, and if a quorum stays silent for an election timeout, the leader resigns. `Membership`, `Handover` and `Ordering` handle
    configuration changes, leadership transfer and the fast path.
    """

    def __init__(self, context: RaftContext, replication: Replication, reads: Reads, handover: Handover) -> None:
        self._context = context
        self._replication = replication
        self._reads = reads
        self._handover = handover
        self._ordering = Ordering(context)
        self.membership = Membership(context, replication, self._append_one)
        self._term_start = 0
        """The index of this term's first entry."""
        self._round = 0
        self._acked_round: dict[int, int] = {}
        self._fastest_quorum: tuple[int, ...] = ()
        """The fastest peers that form a quorum with the leader, used for read rounds. Empty if unknown."""
        self._heartbeat_at = inf
        self._overdue_at = inf
        """When to stop waiting for the fastest quorum and send to all members."""
        self._notice_at = inf
        self._quorum_check_at = inf
        self._members: Members | None = None

    # -- start and end of leadership

    def begin(self, held: dict[int, tuple[WitnessedCommand, ...]]) -> None:
        """Become leader, and replicate the term's no-op entry and the fast path commands that the electors hold."""
        context = self._context
        context.role = LEADER
        context.leader = context.me
        self._replication.begin()
        self._handover.begin()
        self._round = 0
        self._acked_round = {}
        self._fastest_quorum = ()
        self._members = context.members
        self._heartbeat_at = context.now + context.config.heartbeat_s
        self._notice_at = inf
        self._quorum_check_at = context.now + context.election_s
        self._term_start = context.log.last + 1
        self.membership.begin()
        replayed = self._ordering.begin(held)
        context.log.extend((Entry(context.term, self._term_start, NOOP, b""), *replayed))
        self._replication.send_all()

    def end(self) -> None:
        self._heartbeat_at = self._notice_at = self._quorum_check_at = self._overdue_at = inf
        self._replication.end()
        self._handover.end()
        self._reads.lead_ends()

    @property
    def wake_at(self) -> float:
        return min(self._heartbeat_at, self._notice_at, self._overdue_at)

    @property
    def progress(self) -> dict[int, Progress]:
        return self._replication.progress

    # -- proposals

    def on_propose(self, event: Propose) -> None:
        """Append the proposals as one batch, with one disk write and one message per follower."""
        context = self._context
        log = context.log
        config = context.config
        reason = ""
        if self._handover.target:
            reason = "transferring"
        elif not context.writable:
            reason = "read_only"
        elif context.me not in context.members.voters and context.me not in context.members.outgoing:
            reason = "not_leader"
        elif log.bytes_after(context.commit) >= config.max_uncommitted_bytes:
            reason = "busy"
        if reason:
            for ticket, _ in event.items:
                context.refuse(ticket, reason)
            return
        term, kind, max_size, index = context.term, event.kind, config.max_command_bytes, log.last
        budget = config.max_uncommitted_bytes - log.bytes_after(context.commit)
        out = context.out
        entries = []
        for ticket, command in event.items:
            size = len(command)
            if size > max_size:
                context.refuse(ticket, "too_large")
                continue
            budget -= size
            if budget < 0:
                context.refuse(ticket, "busy")
                continue
            index += 1
            entries.append(Entry(term, index, kind, command))
            out.append(Proposed(ticket, index, term))
        if entries:
            first = log.last + 1
            log.extend(entries)
            # Treat the keys as unknown unless they correspond one-to-one to the entries.
            self._ordering.note_proposed(event.keys if len(entries) == len(event.keys) else (), first)
            self._replication.send_all()

    def on_record(self, sender: int, message: FastRecord) -> None:
        """Append fast path commands like any others, and accept those that may be acknowledged before commit."""
        context = self._context
        open_to_new = not self._handover.target and context.writable
        reply, grown = self._ordering.on_record(message, open_to_new)
        context.counters.fast_records += len(reply.answers)
        context.counters.fast_refused += sum(not answer.accepted for answer in reply.answers)
        if grown:
            if context.witness.changed:
                context.hard_dirty = True
            context.send_when_durable(sender, reply)
            self._replication.send_all()
        else:
            context.send(sender, reply)

    def _append_one(self, kind: int, data: bytes) -> int:
        context = self._context
        index = context.log.last + 1
        context.log.extend((Entry(context.term, index, kind, data),))
        if context.members is not self._members:
            self._on_members()
        self._replication.send_all()
        return index

    def _on_members(self) -> None:
        context = self._context
        self._members = context.members
        self._fastest_quorum = ()
        self._replication.follow_members()
        self._acked_round = {member: number for member, number in self._acked_round.items() if member in self.progress}
        self._handover.follow_members()
        self.membership.on_members()

    # -- commitment

    def _quorum_index(self) -> int:
        members = self._context.members
        return quorum.jointly(members.voters, members.outgoing, self._replication.match, 0, self._context.log.last)

    def advance(self) -> None:
        """Commit up to the quorum's index if that entry is from this term. Older entries commit only indirectly (3.6.2)."""
        context = self._context
        index = self._quorum_index()
        if index <= context.commit or context.log.term(index) != context.term:
            return
        context.commit_to(index)
        if context.config.commit_notice_s <= 0:
            self._replication.send_commit()
        elif self._notice_at == inf and self.progress:
            self._notice_at = context.now + context.config.commit_notice_s
        self._reads.on_commit()
        self.membership.on_commit()
        for requester in self._reads.take_early():
            self.on_read(requester)
        members = context.members
        if context.me not in members.voters and context.me not in members.outgoing and context.log.members_index <= context.commit:
            # The leader's own removal has committed (4.2.2).
            self._replication.send_commit()
            self._handover.transfer_after_removal()
            context.resign = "no longer a member of the group"

    def on_stored(self) -> None:
        context = self._context
        self._replication.match[context.me] = context.log.stable
        self.advance()

    def on_append_reply(self, sender: int, message: AppendReply) -> None:
        progress = self._record_contact(sender)
        if progress is None:
            return
        if not self._replication.on_reply(sender, progress, message):
            if message.ok:
                self._replication.send_entries(sender, progress)
            return
        self.advance()
        self._replication.send_entries(sender, progress)
        self.membership.on_progress()
        self._handover.on_progress(sender, progress)

    def on_snapshot_reply(self, sender: int, message: SnapshotReply) -> None:
        progress = self._record_contact(sender)
        if progress is not None:
            self._replication.on_snapshot_reply(sender, progress, message)

    def _record_contact(self, sender: int) -> Progress | None:
        context = self._context
        progress = self.progress.get(sender)
        if progress is None:
            context.counters.ignored += 1
            return None
        if context.now - progress.last_contact_at > LATE_FACTOR * context.config.heartbeat_s:
            progress.healthy_since = context.now
        progress.last_contact_at = context.now
        progress.has_responded = True
        return progress

    # -- heartbeats

    def on_wake(self) -> None:
        context = self._context
        config = context.config
        if context.now >= self._notice_at:
            self._notice_at = inf
            self._replication.send_commit()
        if context.now < self._heartbeat_at:
            if context.now >= self._overdue_at:
                self._fastest_quorum = ()
                self._broadcast_heartbeat()
            return
        if context.now - self._heartbeat_at > LATE_FACTOR * config.heartbeat_s:
            self._quorum_check_at = max(self._quorum_check_at, context.now + config.election_s / 2)
        self._heartbeat_at = context.now + config.heartbeat_s
        if context.now >= self._quorum_check_at and self._quorum_contact_at() < context.now - context.election_s:
            if not any(progress.has_responded for progress in self.progress.values()):
                context.extend_election_timeout()
            context.resign = "lost contact with the majority"
            return
        self._broadcast_heartbeat()
        self._fastest_quorum = self._find_fastest_quorum()
        self._replication.repeat_offers()
        self._handover.on_tick()
        self.membership.on_tick()
        context.save_commit()

    def _quorum_contact_at(self) -> float:
        heard = {member: progress.last_contact_at for member, progress in self.progress.items()}
        return self._quorum_time(heard, self._context.now)

    def _quorum_time(self, times: dict[int, float], own: float) -> float:
        members = self._context.members
        times[self._context.me] = own
        return quorum.jointly(members.voters, members.outgoing, times, -inf, own)

    def _broadcast_heartbeat(self) -> None:
        """Send heartbeats to all members. The round also confirms pending reads."""
        self._overdue_at = inf
        self._send_round(self.progress)

    def _start_read_round(self) -> None:
        """Start a heartbeat round only for reads, which needs just a quorum."""
        if not self._fastest_quorum:
            self._broadcast_heartbeat()
            return
        if self._overdue_at == inf:
            self._overdue_at = self._read_round_deadline()
        self._send_round(self._fastest_quorum)

    def _read_round_deadline(self) -> float:
        slowest = max([self.progress[member].rtt_s for member in self._fastest_quorum])
        return self._context.now + max(READ_ROUND_WAIT_SHARE * self._context.config.heartbeat_s, 2 * slowest)

    def _send_round(self, to: Iterable[int]) -> None:
        context = self._context
        self._round += 1
        self._reads.begin_round(self._round)
        commit, match = context.commit, self._replication.match
        for member in to:
            context.send(member, Heartbeat(context.term, min(commit, match[member]), self._round, context.now))

    def _find_fastest_quorum(self) -> tuple[int, ...]:
        context, members = self._context, self._context.members
        recent = context.now - 2 * context.config.heartbeat_s
        heard = [(peer.rtt_s, member) for member, peer in self.progress.items() if peer.rtt_s and peer.last_contact_at >= recent]
        chosen = {context.me: 1}
        for _, member in sorted(heard):
            if quorum.jointly(members.voters, members.outgoing, chosen, 0, 1):
                break
            if member in members.voters or member in members.outgoing:
                chosen[member] = 1
        enough = quorum.jointly(members.voters, members.outgoing, chosen, 0, 1)
        return tuple([member for member in chosen if member != context.me]) if enough else ()

    def on_heartbeat_reply(self, sender: int, message: HeartbeatReply) -> None:
        context = self._context
        progress = self._record_contact(sender)
        if progress is None or message.round > self._round:
            return
        progress.acked_sent = max(progress.acked_sent, message.sent)
        progress.note_round_trip(context.now - message.sent)
        progress.disk_s = message.disk_s
        progress.writable = message.writable
        if not message.writable or message.disk_s >= context.config.disk_slow_s / 2:
            progress.healthy_since = context.now
        if message.round > self._acked_round.get(sender, 0):
            self._acked_round[sender] = message.round
            self._confirm_reads()
        self._replication.on_heartbeat_reply(sender, progress)

    # -- reads

    @property
    def lease_until(self) -> float:
        """The lease expiry. Until then, the quorum that acknowledged our heartbeats will not vote for another leader."""
        context = self._context
        if self._handover.lease_forfeited:
            return -inf
        sent = {member: progress.acked_sent for member, progress in self.progress.items() if progress.acked_sent >= 0}
        return self._quorum_time(sent, context.now) + context.config.election_s * (1 - context.config.clock_drift)

    def on_read(self, requester: Asker) -> None:
        context = self._context
        own_term = context.commit >= self._term_start
        confirmed = own_term and self._makes_majority(requester[0])
        lease = own_term and not confirmed and requester[2] and context.now < self.lease_until
        if self._reads.request(requester, own_term, confirmed, lease) and self._reads.wants_round:
            self._start_read_round()
            self._confirm_reads()

    def _makes_majority(self, member: int) -> bool:
        """Whether the member and the leader form a quorum.

        A read request in our term proves that the member had not voted for a later leader when its reads arrived, just as a heartbeat reply
        would.
        """
        members = self._context.members
        return member != 0 and quorum.jointly(members.voters, members.outgoing, {self._context.me: 1, member: 1}, 0, 1) == 1

    def _confirm_reads(self) -> None:
        if self._reads.waiting:
            members = self._context.members
            acked = {**self._acked_round, self._context.me: self._round}
            if self._reads.confirm(quorum.jointly(members.voters, members.outgoing, acked, 0, self._round)):
                self._overdue_at = self._read_round_deadline() if self._fastest_quorum and self._reads.in_flight else inf
            if self._reads.wants_round:
                self._start_read_round()

    # -- non-members

    def on_non_member(self, sender: int) -> None:
        """Notify a campaigning node that the committed membership excludes it."""
        context = self._context
        members = context.members
        known = sender in members.voters or sender in members.outgoing or sender in members.learners
        if not known and context.log.members_index <= context.commit:
            context.send(sender, Gone(context.term, context.log.members_index))
