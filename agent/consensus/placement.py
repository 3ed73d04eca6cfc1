"""Selects three to seven live voters in distinct zones. No I/O: the leader polls it and applies one change at a time.

A change requires a live majority of both the old and the new voters. An absent voter may return with its log, so it is removed only
if there is a replacement or if removal makes the group safer. A voter whose agent returned with a different log, or none, is
permanently lost.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from agent.cluster.gossip.facts import LEARNER, VOTER
from agent.consensus.directory import ObservedMember
from agent.consensus.replica.log import Members, Peer

LEARNERS_MAX: Final = 64
"""Limit on non-voting replicas. Further agents use remote reads."""
VOTERS_MIN: Final = 3
"""Fewer voters cannot survive a failure, so a failed voter is then removed only with a replacement."""
FOR_GOOD_S: Final = float("inf")


class VoterPolicy(Struct, frozen=True):
    """The desired group size. A voter is replaced after being down for `replace_after_s`."""

    voters: int = 3
    learners: int = 2
    replace_after_s: float = 60.0


class VoterPlan(Struct, frozen=True):
    members: Members
    why: str


class View:
    """The leader's view of the members. `gone_s(id)` returns the downtime of a member that SWIM does not know."""

    def __init__(
        self, members: Members, me: int, group_id: int, seen: Mapping[str, ObservedMember], gone_s: Callable[[int], float]
    ) -> None:
        self.members = members
        self.me = me
        self.group_id = group_id
        self.peers = {peer.id: peer for peer in members.peers}
        self.seen = seen
        self._gone_s = gone_s

    def gone_s(self, member: int) -> float:
        """Return the member's downtime: 0 if it is up, or infinity if it cannot return under this ID."""
        if member == self.me:
            return 0.0
        row = self.seen.get(self.peers[member].name)
        if row is None:
            return max(self._gone_s(member), 1e-9)
        if not row.alive:
            return max(row.failed_s, 1e-9)
        if row.info.member == member:
            return 0.0
        # The agent is up with a different log, or (ID 0) is not participating but may resume.
        return FOR_GOOD_S if row.info.member else max(self._gone_s(member), 1e-9)

    def alive(self, members: Iterable[int]) -> set[int]:
        return {member for member in members if self.gone_s(member) == 0.0}

    def leaving(self, member: int) -> bool:
        row = self.seen.get(self.peers[member].name)
        return member != self.me and row is not None and row.info.member == member and row.info.leaving

    def eligible(self, wants: int) -> list[ObservedMember]:
        """Return the eligible non-voters, including current learners, that accept at least the role `wants`."""
        voters = {self.peers[member].name for member in self.members.voters if self.gone_s(member) != FOR_GOOD_S}
        return [
            row
            for name, row in sorted(self.seen.items())
            if row.alive
            and row.info.member
            and not row.info.leaving
            and wants <= row.info.wants <= VOTER
            and row.info.group_id in (0, self.group_id)
            and row.info.promised in (0, self.group_id)
            and name not in voters
        ]


def plan(view: View, voter_policy: VoterPolicy) -> VoterPlan | None:
    """Return the next membership change, or None if none is needed or possible."""
    members = view.members
    if members.outgoing:
        return None  # joint consensus is in progress and ends automatically
    if len(view.alive(members.voters)) <= len(members.voters) // 2:
        return None  # nothing could be committed
    if members.target:
        return _cancel_promotion(view, voter_policy)
    for step in (
        _remove_failed_learners,
        _replace_failed_voters,
        _leaving,
        _update_metadata,
        _add_voters,
        _remove_extra_voter,
        _balance_zones,
        _add_learner,
    ):
        found = step(view, voter_policy)
        if found is not None:
            return found
    return None


def _cancel_promotion(view: View, voter_policy: VoterPolicy) -> VoterPlan | None:
    """Cancel a promotion whose learner has disappeared."""
    for member in view.members.target:
        if member in view.members.learners and (view.gone_s(member) > voter_policy.replace_after_s or view.leaving(member)):
            return _plan(
                view, set(view.members.voters), drop={member}, why=f"{_name(view, member)} disappeared before its promotion to voter"
            )
    return None


def _remove_failed_learners(view: View, voter_policy: VoterPolicy) -> VoterPlan | None:
    for learner in view.members.learners:
        row = view.seen.get(view.peers[learner].name)
        gone_s = view.gone_s(learner)
        unwanted = row is not None and row.alive and row.info.member == learner and row.info.wants not in (LEARNER, VOTER)
        if gone_s == FOR_GOOD_S or gone_s > voter_policy.replace_after_s or view.leaving(learner) or unwanted:
            return _plan(view, set(view.members.voters), drop={learner}, why=f"{_name(view, learner)} no longer replicates the state")
    return None


def _replace_failed_voters(view: View, voter_policy: VoterPolicy) -> VoterPlan | None:
    gone = [(view.gone_s(voter), voter) for voter in view.members.voters]
    gone = sorted(((s, voter) for s, voter in gone if s > voter_policy.replace_after_s), reverse=True)
    for gone_s, voter in gone:
        why = (
            f"{_name(view, voter)} is back without its log"
            if gone_s == FOR_GOOD_S
            else f"{_name(view, voter)} has been gone for {gone_s:.0f} s"
        )
        found = _swap(view, voter, why) or _remove_voter(view, voter, len(gone), why)
        if found is not None:
            return found
    return None


def _leaving(view: View, voter_policy: VoterPolicy) -> VoterPlan | None:
    for voter in view.members.voters:
        if view.leaving(voter):
            why = f"{_name(view, voter)} leaves"
            found = _swap(view, voter, why)
            if found is None and len(view.members.voters) > 1:
                found = _plan_if_quorum(view, set(view.members.voters) - {voter}, why)
            if found is not None:
                return found
    return None


def _swap(view: View, voter: int, why: str) -> VoterPlan | None:
    """Replace the voter with the best spare, if any."""
    rest = set(view.members.voters) - {voter}
    spare = _best_candidate(view, rest)
    return _plan_if_quorum(view, rest | {spare.info.member}, f"{why}; {spare.name} takes its place", spare) if spare is not None else None


def _remove_voter(view: View, voter: int, gone: int, why: str) -> VoterPlan | None:
    """Remove a failed voter without replacement if the group then survives more failures: two of five, or one of four."""
    rest = set(view.members.voters) - {voter}
    lowers_quorum = len(rest) % 2 == 1
    if len(rest) < VOTERS_MIN or not (lowers_quorum or gone >= 2):
        return None
    return _plan_if_quorum(view, rest, why)


def _add_voters(view: View, voter_policy: VoterPolicy) -> VoterPlan | None:
    """Add voters, two at a time if the count is odd, since an even count tolerates no more failures than one fewer."""
    voters = set(view.members.voters)
    missing = voter_policy.voters - len(voters)
    if missing <= 0:
        return None
    joining: list[ObservedMember] = []
    for _ in range(min(missing, 2 if len(voters) % 2 else 1)):
        spare = _best_candidate(view, voters | {row.info.member for row in joining}, joining)
        if spare is None:
            return None
        joining.append(spare)
    names = " and ".join(row.name for row in joining)
    return _plan_if_quorum(
        view, voters | {row.info.member for row in joining}, f"{len(voters)} of {voter_policy.voters} voters; {names} joins", *joining
    )


def _remove_extra_voter(view: View, voter_policy: VoterPolicy) -> VoterPlan | None:
    voters = set(view.members.voters)
    if len(voters) <= voter_policy.voters:
        return None
    zones = Counter(view.peers[voter].zone for voter in voters)
    demoted = max(voters - {view.me}, key=lambda voter: (zones[view.peers[voter].zone], -view.peers[voter].priority, _name(view, voter)))
    return _plan_if_quorum(
        view, voters - {demoted}, f"{len(voters)} voters, {voter_policy.voters} wanted: {_name(view, demoted)} is demoted"
    )


def _balance_zones(view: View, voter_policy: VoterPolicy) -> VoterPlan | None:
    """Move a vote from a zone with several voters to one with none, but only while all voters are up."""
    voters = set(view.members.voters)
    if len(view.alive(voters)) < len(voters):
        return None
    zones = Counter(view.peers[voter].zone for voter in voters)
    crowded = [voter for voter in sorted(voters) if view.peers[voter].zone and zones[view.peers[voter].zone] > 1 and voter != view.me]
    spare = _best_candidate(view, voters)
    if not crowded or spare is None or not spare.zone or zones[spare.zone]:
        return None
    demoted = min(crowded, key=lambda voter: (-zones[view.peers[voter].zone], view.peers[voter].priority, _name(view, voter)))
    why = f"zone {spare.zone} has no voter, {view.peers[demoted].zone} has {zones[view.peers[demoted].zone]}"
    return _plan_if_quorum(view, voters - {demoted} | {spare.info.member}, why, spare)


def _add_learner(view: View, voter_policy: VoterPolicy) -> VoterPlan | None:
    members = view.members
    learners = {view.peers[learner].name for learner in members.learners}
    if len(learners) >= LEARNERS_MAX:
        return None
    for row in view.eligible(LEARNER):
        wanted = row.info.wants == LEARNER or len(learners) < voter_policy.learners
        if wanted and row.name not in learners:
            return _plan(view, set(members.voters), add=(row,), why=f"{row.name} holds the state")
    return None


def _update_metadata(view: View, voter_policy: VoterPolicy) -> VoterPlan | None:
    """Update the members' zones, regions, priorities and keys from their advertisements."""
    others = []
    for peer in view.members.peers:
        row = view.seen.get(peer.name)
        if row is not None and row.alive and row.info.member == peer.id and peer_of(row, peer) != peer:
            others.append(row)
    if not others:
        return None
    names = ", ".join(row.name for row in others)
    return _plan(view, set(view.members.voters), add=others, why=f"zone, region, priority or key of {names}", keep_learners=True)


def _best_candidate(view: View, voters: set[int], chosen: Iterable[ObservedMember] = ()) -> ObservedMember | None:
    """Choose a new voter. Prefer the zone with the fewest voters, then a learner, a durable log, higher priority and name order."""
    taken = {row.name for row in chosen}
    zones = Counter(view.peers[voter].zone for voter in voters if voter in view.peers)
    zones.update(row.zone for row in chosen)
    learners = set(view.members.learners)
    spares = [row for row in view.eligible(VOTER) if row.name not in taken and row.info.member not in voters]
    return min(
        spares,
        key=lambda row: (zones[row.zone], row.info.member not in learners, not row.info.durable, -row.info.priority, row.name),
        default=None,
    )


def _plan_if_quorum(view: View, voters: set[int], why: str, *joining: ObservedMember) -> VoterPlan | None:
    """Return the plan only if a majority of the new voters is up."""
    live = view.alive(voter for voter in voters if voter in view.peers) | {row.info.member for row in joining}
    return _plan(view, voters, add=joining, why=why) if len(live) > len(voters) // 2 else None


def _plan(
    view: View, voters: set[int], *, add: Iterable[ObservedMember] = (), drop: Iterable[int] = (), why: str, keep_learners: bool = False
) -> VoterPlan:
    members = view.members
    peers = dict(view.peers)
    learners = set(members.learners) - set(drop) - voters
    for row in add:
        peers[row.info.member] = peer_of(row, peers.get(row.info.member))
        if row.info.member not in voters and not (keep_learners and row.info.member in members.learners):
            learners.add(row.info.member)
    named = voters | learners
    return VoterPlan(
        replace(
            members,
            voters=tuple(sorted(voters)),
            learners=tuple(sorted(learners)),
            peers=tuple(peer for _, peer in sorted(peers.items()) if peer.id in named),
            target=(),
            learners_next=(),
        ),
        why,
    )


def peer_of(row: ObservedMember, known: Peer | None) -> Peer:
    """Build a `Peer` from an advertisement. A known key is never replaced, since that would allow impersonation."""
    key = known.key if known is not None and known.key else row.info.key
    return Peer(row.info.member, row.name, row.zone, row.region, row.info.priority, key)


def _name(view: View, member: int) -> str:
    return view.peers[member].name
