"""Leader-driven membership changes: new members catch up as learners (4.2.1), then enter a joint configuration (4.3).

A pending change is logged as `Members.target`, so a new leader resumes it. It can be replaced until the joint phase starts, which
ends automatically.
"""

from collections.abc import Callable

import msgspec

from agent.consensus.raft import confchange
from agent.consensus.raft.config import MEMBERS_MAX, PRIORITY_MAX, VOTERS_MAX
from agent.consensus.raft.context import RaftContext
from agent.consensus.raft.replication import Replication
from agent.consensus.replica.io import Change, Proposed
from agent.consensus.replica.log import MEMBERS, Members, Peer

replace = msgspec.structs.replace


class Membership:
    """Drives membership changes. `append(kind, data)` appends and replicates an entry, and returns its index."""

    def __init__(self, context: RaftContext, replication: Replication, append: Callable[[int, bytes], int]) -> None:
        self._context = context
        self._replication = replication
        self._append = append

    def begin(self) -> None:
        self._begin_rounds()

    def on_change(self, event: Change) -> None:
        context = self._context
        current = context.members
        if current.outgoing or context.log.members_index > context.commit:
            context.refuse(event.ticket, "pending_change")
            return
        planned = plan(current, event.members)
        if planned is None:
            context.refuse(event.ticket, "invalid")
            return
        self._forget_rounds()
        index = self._put(planned)
        context.out.append(Proposed(event.ticket, index, context.term))

    def _put(self, members: Members) -> int:
        return self._append(MEMBERS, msgspec.msgpack.encode(members))

    def on_members(self) -> None:
        """Start catch-up rounds after the membership changed."""
        self._begin_rounds()

    def on_commit(self) -> None:
        """Leave joint consensus once the joint configuration has committed."""
        context = self._context
        members = context.members
        if members.outgoing and context.log.members_index <= context.commit:
            self._put(confchange.leave_joint(members))

    # -- rounds of replication (4.2.1)

    def _is_promoting(self) -> bool:
        """Whether a committed configuration is waiting for its learners to catch up."""
        context = self._context
        members = context.members
        return bool(members.target) and not members.outgoing and context.log.members_index <= context.commit

    def _pending_promotions(self) -> list[int]:
        members = self._context.members
        return [member for member in members.target if member in members.learners]

    def _begin_rounds(self) -> None:
        for member in self._pending_promotions():
            progress = self._replication.progress.get(member)
            if progress is not None and not progress.rounds:
                progress.rounds = 1
                progress.round_goal = self._context.log.last
                progress.round_started_at = self._context.now

    def _forget_rounds(self) -> None:
        for progress in self._replication.progress.values():
            progress.rounds = 0

    def on_progress(self) -> None:
        """Enter joint consensus if all learners awaiting promotion have caught up."""
        context = self._context
        members = context.members
        if not self._is_promoting():
            return
        ready = True
        for member in self._pending_promotions():
            progress = self._replication.progress[member]
            if progress.match < progress.round_goal:
                ready = False
            elif context.now - progress.round_started_at >= context.config.election_s:
                ready = False
                progress.rounds += 1
                progress.round_goal = context.log.last
                progress.round_started_at = context.now
        if ready:
            changes = [(confchange.VOTER, member) for member in members.target]
            leaving = [member for member in members.voters if member not in members.target]
            changes += [(confchange.LEARNER if member in members.learners_next else confchange.REMOVE, member) for member in leaving]
            plain = replace(members, target=(), learners_next=())
            self._put(confchange.enter_joint(plain, changes, auto_leave=True))

    def on_tick(self) -> None:
        """Give up on learners that do not catch up: they stay learners."""
        context = self._context
        members = context.members
        if not self._is_promoting():
            return
        config = context.config
        for member in self._pending_promotions():
            progress = self._replication.progress[member]
            if progress.rounds > config.promotion_rounds_max or context.now - progress.round_started_at >= config.promotion_timeout_s:
                context.why = f"{member} does not catch up"
                self._forget_rounds()
                self._put(replace(members, target=(), learners_next=()))
                return
        self.on_progress()


def plan(now: Members, wanted: Members) -> Members | None:
    """Return the first configuration on the way from `now`, which must not be joint, to `wanted`. Return None if it is invalid."""
    if now.outgoing or not _is_valid_group(wanted):
        return None
    known = {peer.id: peer for peer in now.peers}
    known.update({peer.id: peer for peer in wanted.peers})
    named = {*wanted.voters, *wanted.learners}
    if not named <= known.keys() or not any(known[voter].priority for voter in wanted.voters):
        return None
    base = replace(now, target=(), learners_next=(), peers=_sorted([known[peer_id] for peer_id in sorted(named | set(now.voters))]))
    leaving = [voter for voter in now.voters if voter not in wanted.voters]
    joining = [voter for voter in wanted.voters if voter not in now.voters]
    changes = [(confchange.LEARNER, member) for member in wanted.learners if member not in now.voters]
    changes += [(confchange.LEARNER, member) for member in joining]
    changes += [(confchange.REMOVE, member) for member in now.learners if member not in named]
    demoted = tuple([voter for voter in leaving if voter in wanted.learners])
    if joining:
        waiting = confchange.simple(base, changes)
        return replace(waiting, target=tuple(sorted(wanted.voters)), learners_next=tuple(sorted(demoted)), peers=base.peers)
    if not leaving:
        return replace(confchange.simple(base, changes), peers=base.peers)
    changes += [(confchange.LEARNER if voter in demoted else confchange.REMOVE, voter) for voter in leaving]
    return replace(confchange.enter_joint(base, changes, auto_leave=True), peers=base.peers)


def _sorted(peers: list[Peer]) -> tuple[Peer, ...]:
    return tuple(sorted(peers, key=lambda peer: peer.id))


def _is_valid_group(wanted: Members) -> bool:
    voters, learners = set(wanted.voters), set(wanted.learners)
    return (
        0 < len(voters) <= VOTERS_MAX
        and len(voters | learners) <= MEMBERS_MAX
        and not voters & learners
        and len(voters) == len(wanted.voters)
        and len(learners) == len(wanted.learners)
        and not wanted.outgoing
        and not wanted.learners_next
        and not wanted.target
        and all(0 < member < 1 << 53 for member in voters | learners)
        and all(0 <= peer.priority <= PRIORITY_MAX for peer in wanted.peers)
    )
