"""Context shared by a Raft replica's components: identity, log, term, leader and the current step's effects.

`finish` emits one `Persist` per step, ahead of outgoing messages. Messages that require durability go through `send_when_durable`.
"""

from collections import deque
from collections.abc import Callable
from math import inf
from typing import Final, Protocol

from agent.consensus.raft.config import RaftConfig
from agent.consensus.raft.fast.witness import Witness
from agent.consensus.raft.log import RaftLog
from agent.consensus.raft.messages import Message
from agent.consensus.replica.io import Changed, Deliver, Effect, Persist, Refused, Send
from agent.consensus.replica.log import Entry, HardState, Members, Recovered

FOLLOWER: Final = 0
PRECANDIDATE: Final = 1
CANDIDATE: Final = 2
LEADER: Final = 3
ROLE_NAMES: Final = ("follower", "candidate", "candidate", "leader")


class Rng(Protocol):
    """A source of randomness, such as `random.Random`."""

    def random(self) -> float: ...


class Counters:
    """Cumulative counters for metrics."""

    def __init__(self) -> None:
        self.elections = 0
        """Elections started by this replica, excluding pre-votes."""
        self.ignored = 0
        """Stale or irrelevant messages."""
        self.reads = 0
        self.fast_records = 0
        """Fast path commands received as leader."""
        self.fast_refused = 0
        """Those of `fast_records` not accepted on the fast path, because of a conflict or lack of space."""


ELECTION_S_MAX: Final = 10.0
"""Cap on the extended election timeout, unless the configured timeout is higher."""
EXTENDED_TIMEOUT_HOLD_S: Final = 60.0
"""How long the election timeout stays extended after a late response."""


class RaftContext:
    """The state that all roles of one replica share, and the effects of the current step.

    A role changes the term, the vote or the log here, and queues its messages. `finish` ends the step: it puts one numbered `Persist` for
    all changes before the other effects. A message that promises durability waits in `held` until `stored_up_to` reports that number.
    """

    def __init__(self, me: int, config: RaftConfig, rng: Rng, recovered: Recovered, now: float) -> None:
        self.me = me
        self.config = config
        self.rng = rng
        self.now = now
        self.log = RaftLog(recovered)
        # The term and entries are written in order, but a crash between two files can leave the entries ahead.
        self.term = max(recovered.hard.term, self.log.last_term)
        self.vote = recovered.hard.vote if recovered.hard.term == self.term else 0
        self.extra = recovered.hard.extra
        self.witness = Witness(config.max_held, config.max_held_bytes, self.extra, now)
        self.fast_index = 0
        """Leader only: the last entry accepted on the fast path, which reads must treat as committed."""
        self.fast_open = True
        """Leader only: whether to accept commands on the fast path."""
        self.watched: Callable[[tuple[Entry, ...]], None] | None = None
        """Called with entries just before they are delivered."""
        self.to_self: list[Message] = []
        """Messages to this replica whose state is now durable."""
        self.commit = max(self.log.offset, min(recovered.hard.commit, self.log.last))
        self.delivered = self.log.offset
        self.applied = self.log.offset
        self.role = FOLLOWER
        self.leader = 0
        self.last_contact_at = now
        """Time of the last leader contact. Startup counts, since a lease granted before the restart may still be valid."""
        self._timeout_factor = 1.0
        self._extended_until = -inf
        self.timeout_s = config.election_s
        self.deadline = inf
        """When to start an election."""
        self.removed = False
        self.was_member = self.is_member
        self.writable = True
        self.disk_s = 0.0
        self.out: list[Effect] = []
        self.counters = Counters()
        self.number = 0
        """Number of the latest `Persist`. `stored` is the latest durable one."""
        self.stored = 0
        self.hard_dirty = self.term != recovered.hard.term
        self.commit_dirty = False
        self.commit_saved = self.commit
        self.resign = ""
        """If non-empty, the reason for the leader to step down at the end of this step."""
        self.held: deque[tuple[int, int, Message]] = deque()
        self.why = ""
        self.announced: tuple[int, bool, int, int] | None = None
        self.member = self.was_member
        self.announced_members: Members | None = None

    @property
    def election_s(self) -> float:
        """The timeout for an election and a new leader's first round, extended after late responses.

        Leases and leader stickiness always use the configured value.
        """
        return self.config.election_s * (self._timeout_factor if self.now < self._extended_until else 1.0)

    def extend_election_timeout(self) -> None:
        """Double the election timeout after a vote or quorum missed it. Otherwise a slow group might never elect a leader."""
        limit = max(ELECTION_S_MAX / self.config.election_s, 1.0)
        self._timeout_factor = min(2.0 * (self._timeout_factor if self.now < self._extended_until else 1.0), limit)
        self._extended_until = self.now + EXTENDED_TIMEOUT_HOLD_S

    @property
    def members(self) -> Members:
        return self.log.configs[-1][1]

    @property
    def is_voter(self) -> bool:
        members = self.members
        return self.me in members.voters or self.me in members.outgoing

    @property
    def is_leaving(self) -> bool:
        """Whether an uncommitted change removes this voter. The group may need it until the change commits (4.2.2)."""
        log = self.log
        if self.is_voter or log.members_index <= self.commit:
            return False
        before = log.configs[-2][1]
        return self.me in before.voters or self.me in before.outgoing

    @property
    def role_name(self) -> str:
        if self.role != FOLLOWER:
            return ROLE_NAMES[self.role]
        if self.is_removed:
            return "removed"
        return "follower" if self.is_voter else "learner"

    @property
    def is_removed(self) -> bool:
        """Whether this replica's removal was reported to it or has committed.

        A replica that is not a member yet, as when an old snapshot omits it, counts as a learner instead.
        """
        return self.removed or (self.was_member and not self.is_member and self.log.members_index <= self.commit)

    @property
    def is_member(self) -> bool:
        return self.is_voter or self.me in self.members.learners

    def priority(self, member: int) -> int:
        for peer in self.members.peers:
            if peer.id == member:
                return peer.priority
        return 1

    # -- effects

    def send(self, to: int, message: Message) -> None:
        self.out.append(Send(to, message))

    def send_when_durable(self, to: int, message: Message) -> None:
        """Send a message once all state up to the end of this step is durable. Drop it if the term changes first."""
        self.held.append((self.number + (1 if self.is_dirty else 0), to, message))

    def refuse(self, ticket: int, reason: str) -> None:
        self.out.append(Refused(ticket, reason, self.leader if self.leader != self.me else 0))

    @property
    def is_dirty(self) -> bool:
        return self.hard_dirty or self.log.unsaved <= self.log.last

    def set_term(self, term: int, vote: int = 0) -> None:
        assert term > self.term or (term == self.term and self.vote in (0, vote)), "a term has one vote"
        self.term = term
        self.vote = vote
        self.hard_dirty = True

    def commit_to(self, index: int) -> None:
        """Advance the commit index and deliver the entries. The commit index never decreases."""
        if index <= self.commit:
            return
        assert index <= self.log.last, "committed what is not here"
        self.commit = index
        self.deliver()

    def deliver(self) -> None:
        if self.delivered < self.commit:
            entries = self.log.between(self.delivered, self.commit)
            if self.watched is not None:
                self.watched(entries)
            if self.witness.commands:
                self.witness.forget_entries(entries)
            self.out.append(Deliver(entries))
            self.delivered = self.commit

    def stored_up_to(self, number: int) -> None:
        """Record a durable write and release the messages waiting for it."""
        assert number <= self.number, "stored what was not written"
        self.stored = max(self.stored, number)
        self.log.stored(number)
        held = self.held
        while held and held[0][0] <= number:
            _, to, message = held.popleft()
            if message.term != self.term:
                continue
            if to == self.me:
                self.to_self.append(message)
            else:
                self.out.append(Send(to, message))

    def save_commit(self) -> None:
        """Persist the commit index. This only speeds up restarts and is not needed for safety."""
        self.commit_dirty = self.commit_saved < self.commit

    def finish(self) -> tuple[Effect, ...]:
        """Return this step's effects, with `Persist` first. The write is deferred while the disk is not writable."""
        out = self.out
        if (self.hard_dirty or self.log.unsaved <= self.log.last or self.commit_dirty) and self.writable:
            self._write()
        members = self.log.configs[-1][1]
        if members is not self.announced_members:
            self.member = self.is_member
            self.was_member = self.was_member or self.member
        current = (self.role, (self.removed or not self.member) and self.is_removed, self.term, self.leader)
        if current != self.announced or self.announced_members is not members:
            self.announced, self.announced_members = current, members
            out.append(Changed(self.role_name, self.term, self.leader, self.members, self.why))
            self.why = ""
        if not out:
            return ()
        effects = tuple(out)
        out.clear()
        return effects

    def _write(self) -> None:
        log = self.log
        self.number += 1
        entries = log.between(log.unsaved - 1, log.last) if log.unsaved <= log.last else ()
        sync = self.hard_dirty or bool(entries)
        log.saved(self.number)
        if self.witness.changed:
            self.extra = self.witness.encoded()
        self.hard_dirty = self.commit_dirty = False
        self.commit_saved = self.commit
        self.out.insert(0, Persist(self.number, HardState(self.term, self.vote, self.commit, self.extra), entries, sync))
