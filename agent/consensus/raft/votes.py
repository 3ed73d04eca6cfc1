"""Elections: campaigning, pre-votes, votes (3.4, 3.6.1, 9.6) and leader stickiness (6.4.1).

A voter that heard from a leader, or started, within `election_s` does not help replace it, except in a leadership transfer. This
keeps leases sound and stops removed or partitioned servers from disrupting the group (4.2.3).
"""

from collections.abc import Callable
from math import inf

from agent.consensus.raft import quorum
from agent.consensus.raft.context import CANDIDATE, FOLLOWER, LEADER, PRECANDIDATE, RaftContext
from agent.consensus.raft.messages import VoteReply, VoteRequest, WitnessedCommand


class Elections:
    """Runs elections. Calls `won` when this replica becomes leader and `lead_ends` when it steps down."""

    def __init__(self, context: RaftContext) -> None:
        self._context = context
        self._votes: dict[int, bool] = {}
        self._held: dict[int, tuple[WitnessedCommand, ...]] = {}
        """Witness sets of the voters that granted their vote."""
        self._transfer = False
        self._own_vote = 0
        """The `Persist` that must be durable before this replica's own vote counts."""
        self._lost_leader = 0
        self.won: Callable[[dict[int, tuple[WitnessedCommand, ...]]], None] = _ignore_win
        self.lead_ends: Callable[[], None] = _noop
        self.leader_changed: Callable[[], None] = _noop
        self.arm()

    # -- timers

    @property
    def may_campaign(self) -> bool:
        context = self._context
        return (context.is_voter or context.is_leaving) and not context.removed and context.writable and context.priority(context.me) > 0

    def arm(self) -> None:
        """Pick a random election timeout of 1 to 2 times `election_s`.

        The highest-priority remaining voter uses the lower half of the range, and lower-priority voters the upper half.
        """
        context = self._context
        spread = context.rng.random()
        own_priority = context.priority(context.me)
        others = [
            peer.priority for peer in context.members.peers if peer.id not in (context.me, self._lost_leader) and self._is_voter(peer.id)
        ]
        if others and max(others) > own_priority:
            spread = 0.5 + spread / 2
        elif others and max(others) < own_priority:
            spread /= 2
        context.timeout_s = context.election_s * (1 + spread)
        context.deadline = context.now + context.timeout_s

    def _is_voter(self, member: int) -> bool:
        return member in self._context.members.voters

    def on_leader_contact(self) -> None:
        """Reset the election timer on contact from the current leader."""
        context = self._context
        context.last_contact_at = context.now
        context.deadline = context.now + context.timeout_s

    @property
    def wake_at(self) -> float:
        context = self._context
        return context.deadline if context.leader or self.may_campaign else inf

    def on_wake(self) -> None:
        context = self._context
        if context.now < self.wake_at:
            return
        if self.may_campaign:
            self.start_pre_vote(transfer=False)
            return
        # A replica that cannot campaign waits for an election, but stops reporting the lost leader.
        self._lost_leader = context.leader
        context.leader = 0
        context.why = "no contact with a leader"
        self.leader_changed()

    @property
    def promised(self) -> bool:
        """Whether leader contact is too recent to vote for another candidate."""
        context = self._context
        return context.role == LEADER or context.now < context.last_contact_at + context.config.election_s

    # -- roles

    def become_follower(self, term: int, leader: int, reason: str = "") -> None:
        context = self._context
        previous_role = context.role
        if context.leader and context.leader != leader:
            self._lost_leader = context.leader
        changed = term > context.term or leader != context.leader
        if term > context.term:
            context.set_term(term)
        context.role = FOLLOWER
        if previous_role == LEADER:
            self.lead_ends()
        context.leader = leader
        context.why = reason or context.why
        if changed:
            self.leader_changed()
        self.arm()

    def start_pre_vote(self, *, transfer: bool) -> None:
        """Start a pre-vote. A transfer target or a sole voter becomes a candidate immediately."""
        context = self._context
        self._transfer = transfer
        if context.leader:
            self._lost_leader = context.leader
            context.leader = 0
            self.leader_changed()
        if transfer:
            self._become_candidate()
            return
        context.role = PRECANDIDATE
        self.arm()
        self._votes = {context.me: True}
        request = VoteRequest(context.term + 1, context.log.last, context.log.last_term, pre=True)
        for voter in self._voters():
            context.send(voter, request)
        self._tally()

    def _become_candidate(self) -> None:
        context = self._context
        context.role = CANDIDATE
        context.counters.elections += 1
        context.set_term(context.term + 1, context.me)
        self.arm()
        self._votes = {}
        self._held = {}
        self._own_vote = context.number + 1
        # Persist first: the advertised log must survive a crash, after which old votes may still arrive.
        request = VoteRequest(context.term, context.log.last, context.log.last_term, transfer=self._transfer)
        for voter in self._voters():
            context.send_when_durable(voter, request)

    def _voters(self) -> list[int]:
        members = self._context.members
        return [voter for voter in sorted({*members.voters, *members.outgoing}) if voter != self._context.me]

    def on_stored(self) -> None:
        context = self._context
        if context.role == CANDIDATE and context.stored >= self._own_vote and context.me not in self._votes:
            self._votes[context.me] = True
            self._tally()

    def _tally(self) -> None:
        context = self._context
        members = context.members
        result = quorum.joint_vote(members.voters, members.outgoing, self._votes)
        if result == quorum.LOST:
            self.become_follower(context.term, 0, "not elected")
        elif result == quorum.WON:
            if context.role == PRECANDIDATE:
                self._become_candidate()
            elif context.me in self._votes:
                self._held[context.me] = context.witness.all()
                self.won(self._held)

    # -- messages

    def on_vote_request(self, sender: int, message: VoteRequest) -> None:
        context = self._context
        if message.term < context.term:
            context.send(sender, VoteReply(context.term, granted=False, pre=message.pre))
            return
        if (message.term > context.term and self.promised and not message.transfer) or not context.writable:
            context.counters.ignored += 1
            return
        if message.pre:
            can_vote = message.term > context.term or context.vote == sender or (not context.vote and not context.leader)
            granted = can_vote and context.log.is_as_new(message.last_index, message.last_term)
            context.send(sender, VoteReply(message.term if granted else context.term, granted, pre=True))
            return
        if message.term > context.term:
            self.become_follower(message.term, 0, "another member started an election")
        can_vote = context.vote == sender or (not context.vote and not context.leader)
        if can_vote and context.log.is_as_new(message.last_index, message.last_term):
            if context.vote != sender:
                context.set_term(context.term, sender)
            self.arm()
            context.send_when_durable(sender, VoteReply(context.term, granted=True, held=context.witness.all()))
        else:
            context.send(sender, VoteReply(context.term, granted=False))

    def on_vote_reply(self, sender: int, message: VoteReply) -> None:
        context = self._context
        expected_term = context.term + 1 if message.granted and message.pre else context.term
        if message.term > expected_term:
            self.become_follower(message.term, 0, "a higher term")
        elif message.term == expected_term and context.role == (PRECANDIDATE if message.pre else CANDIDATE):
            self._votes.setdefault(sender, message.granted)
            if message.granted and not message.pre:
                self._held.setdefault(sender, message.held)
            self._tally()
        else:
            context.counters.ignored += 1
            if message.granted and not message.pre and context.role in (PRECANDIDATE, CANDIDATE):
                context.extend_election_timeout()  # a vote for an abandoned election

    def on_timeout_now(self, sender: int) -> None:
        """Campaign immediately for a leadership transfer (3.10)."""
        context = self._context
        if self.may_campaign and context.role == FOLLOWER and sender == context.leader:
            self.start_pre_vote(transfer=True)


def _ignore_win(held: dict[int, tuple[WitnessedCommand, ...]]) -> None:
    """Placeholder until the core sets the callback."""


def _noop() -> None:
    """Placeholder until the core sets the callback."""
