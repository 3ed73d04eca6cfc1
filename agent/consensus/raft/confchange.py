"""Computes membership changes like etcd's `confchange`: one voter at a time, or through a joint configuration (4.3).

Changes are (kind, id) in their order: add or promote a voter, add or demote to a learner, remove, update (nothing here). Id 0 is ignored.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from msgspec.structs import replace

from agent.consensus.replica.log import Members

VOTER: Final = "v"
LEARNER: Final = "l"
REMOVE: Final = "r"
UPDATE: Final = "u"

Change = tuple[str, int]


class ChangeError(ValueError):
    """The changes are invalid for the current membership."""


class _Draft:
    """A mutable copy of `Members`."""

    def __init__(self, members: Members) -> None:
        self.voters = set(members.voters)
        self.outgoing = set(members.outgoing)
        self.learners = set(members.learners)
        self.learners_next = set(members.learners_next)

    def make(self, changes: Iterable[Change]) -> None:
        for kind, member in changes:
            if not member or kind == UPDATE:
                continue
            if kind == VOTER:
                self.voters.add(member)
                self.learners.discard(member)
                self.learners_next.discard(member)
            elif kind == LEARNER:
                self._make_learner(member)
            else:
                assert kind == REMOVE, kind
                for group in (self.voters, self.learners, self.learners_next):
                    group.discard(member)
        if not self.voters:
            raise ChangeError("removed all voters")

    def _make_learner(self, member: int) -> None:
        self.voters.discard(member)
        # A member cannot be both, so an outgoing voter becomes a learner only when joint consensus ends.
        if member in self.outgoing:
            self.learners_next.add(member)
        else:
            self.learners.add(member)

    def members(self, base: Members, auto_leave: bool) -> Members:
        named = self.voters | self.outgoing | self.learners | self.learners_next
        return replace(
            base,
            voters=tuple(sorted(self.voters)),
            outgoing=tuple(sorted(self.outgoing)),
            learners=tuple(sorted(self.learners)),
            learners_next=tuple(sorted(self.learners_next)),
            auto_leave=auto_leave,
            peers=tuple([peer for peer in base.peers if peer.id in named]),
        )


def simple(members: Members, changes: Sequence[Change]) -> Members:
    """Apply changes that affect at most one voter. Old and new majorities overlap, so joint consensus is unnecessary (4.1)."""
    if members.outgoing:
        raise ChangeError("can't apply simple config change in joint config")
    draft = _Draft(members)
    draft.make(changes)
    if len(draft.voters.symmetric_difference(members.voters)) > 1:
        raise ChangeError("more than one voter changed without entering joint config")
    return draft.members(members, auto_leave=False)


def enter_joint(members: Members, changes: Sequence[Change], *, auto_leave: bool) -> Members:
    """Enter joint consensus, with the current voters as the outgoing set."""
    if members.outgoing:
        raise ChangeError("config is already joint")
    if not members.voters:
        raise ChangeError("can't make a zero-voter config joint")
    draft = _Draft(members)
    draft.outgoing = set(members.voters)
    draft.make(changes)
    return draft.members(members, auto_leave)


def leave_joint(members: Members) -> Members:
    """Leave joint consensus by dropping the outgoing set."""
    if not members.outgoing:
        raise ChangeError("can't leave a non-joint config")
    draft = _Draft(members)
    draft.outgoing = set()
    draft.learners |= draft.learners_next
    draft.learners_next = set()
    return draft.members(members, auto_leave=False)
