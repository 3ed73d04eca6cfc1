"""Works out how many more voters the group can lose. No I/O.

Only the leader knows how far each follower is, so it assesses the group and advertises the result. Every agent reports that one
assessment, which is why the commands, the console and the alerts agree.
"""

from collections import deque
from collections.abc import Mapping
from typing import Final, NamedTuple

from agent.cluster.gossip.facts import GroupHealth, ImpairedMember
from agent.consensus.machine.machine import Machine
from agent.consensus.replica.log import Members

DOWN: Final = "down"
READ_ONLY: Final = "read_only"
BEHIND: Final = "behind"
BEHIND_S: Final = 10.0
"""A follower is behind if it lacks an entry that was committed this long ago."""
LASTING_S_MAX: Final = 60.0
IMPAIRED_LISTED_MAX: Final = 12
NEARLY_FULL: Final = 0.9


class Follower(NamedTuple):
    """What the leader knows of another member. `match` is None where the protocol does not track it."""

    is_responsive: bool
    is_writable: bool = True
    match: int | None = None
    failed_s: float = 0.0
    """How long gossip has known it to be down, which may be longer than this agent has led."""


class HealthMonitor:
    """A problem is *lasting* once it has outlasted `replace_after_s`, or a minute: longer than a restart."""

    def __init__(self, replace_after_s: float) -> None:
        self._lasting_s = min(replace_after_s, LASTING_S_MAX)
        self._commits: deque[tuple[float, int]] = deque()
        self._old_commit = 0
        self._impaired_since: dict[int, float] = {}

    def reset(self) -> None:
        self._commits.clear()
        self._old_commit = 0
        self._impaired_since.clear()

    def assess(
        self, now: float, members: Members, followers: Mapping[int, Follower], commit: int, is_byzantine: bool, nearly_full: tuple[str, ...]
    ) -> GroupHealth:
        self._commits.append((now, commit))
        while now - self._commits[0][0] >= BEHIND_S:
            _, self._old_commit = self._commits.popleft()
        problems = {member: problem for member, follower in followers.items() if (problem := self._problem_of(follower))}
        self._impaired_since = {member: self._impaired_since.get(member, now - followers[member].failed_s) for member in problems}
        voter_sets = [voters for voters in (members.voters, members.outgoing) if voters]
        spare = min((len(set(voters) - problems.keys()) - _quorum(len(voters), is_byzantine) for voters in voter_sets), default=0)
        impaired = []
        for peer in members.peers:
            problem = problems.get(peer.id, "")
            is_voter = any(peer.id in voters for voters in voter_sets)
            if problem and (is_voter or problem == BEHIND):
                is_lasting = now - self._impaired_since[peer.id] >= self._lasting_s
                impaired.append(ImpairedMember(peer.name, problem, is_lasting, is_voter))
        impaired.sort(key=lambda member: (not member.is_voter, member.name))
        return GroupHealth(len(members.voters), max(spare, 0), tuple(impaired[:IMPAIRED_LISTED_MAX]), nearly_full)

    def _problem_of(self, follower: Follower) -> str:
        if not follower.is_responsive:
            return DOWN
        if not follower.is_writable:
            return READ_ONLY
        return BEHIND if follower.match is not None and follower.match < self._old_commit else ""


def _quorum(voters: int, is_byzantine: bool) -> int:
    faulty = (voters - 1) // 3 if is_byzantine else 0
    return (voters + faulty) // 2 + 1


def nearly_full_limits(machine: Machine) -> tuple[str, ...]:
    """The names of the limits that the store has nearly reached."""
    used = {
        "keys": len(machine.kv.records),
        "store_bytes": machine.kv.bytes,
        "leases": len(machine.leases.table),
        "sessions": len(machine.sessions.table),
        "windows": machine.sessions.windows,
        "idempotency_keys": len(machine.once.table),
        "seats": max(len(machine.locks.table), len(machine.elections.table)),
        "counters": len(machine.counters.table),
        "barriers": len(machine.barriers.table),
    }
    return tuple(name for name, count in used.items() if count and count >= NEARLY_FULL * getattr(machine.shared.limits, name))
