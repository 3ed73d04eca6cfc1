"""Bootstraps a group exactly once, with voters that all founders agree on. No I/O: the caller gossips and persists.

Each candidate gossips a *ballot*: the hash of the proposed voters' names and log ids. Once all voters in its ballot show the same
one, it persists and announces a promise, and joins no other ballot. When all have promised, the group exists and the ballot is its
id. Two groups therefore never share a voter. `bootstrap` allows only one set of names. With `bootstrap_expect`, two groups can form
if more agents than expected start in an already partitioned network. An agent that sees a group never bootstraps another.

An incomplete promise is withdrawn after `PROMISE_S` by taking a new id. A group created with the old id then has a missing voter, and
still no agent is in two groups.

Revisions, leases, sessions and fencing tokens must start above those of any earlier group of the same name that lost its state.
Otherwise fenced resources would reject everyone and old session ids would be reused. The wall clock gives that bound, provided no
group averages over 10,000 ids a second. The ballot carries the highest bound of all founders. It goes into the initial state.
"""

import hashlib
import time
from collections.abc import Mapping
from typing import Final, Literal

from agent.cluster.gossip.facts import MemberInfo
from agent.core.text import plural

PROMISE_S: Final = 30.0
NUMBERS_PER_S: Final = 10_000
Step = Literal["wait", "promise", "found", "withdraw"]
Set = tuple[tuple[str, int], ...]
"""Sorted (name, ID) pairs of the voters."""


def floor_now() -> int:
    """Return the sequence number floor for a group created now."""
    return int(time.time() * NUMBERS_PER_S)


def ballot_of(cluster: str, group: str, voters: Set, floor: int = 0) -> int:
    """Hash a bootstrap proposal to a ballot from 1 to 2**53-1."""
    text = repr((cluster, group, voters, floor) if floor else (cluster, group, voters)).encode()
    return int.from_bytes(hashlib.sha256(b"pilotfish-founding:" + text).digest()[:8], "big") % (2**53 - 1) + 1


class Bootstrap:
    """One agent's bootstrap state. `names` is the `bootstrap` setting. If it is empty, `expect` (`bootstrap_expect`) applies."""

    def __init__(
        self, cluster: str, group: str, name: str, member: int, names: tuple[str, ...], expect: int, settle_s: float, own_floor: int = 0
    ) -> None:
        self._cluster = cluster
        self._group = group
        self._name = name
        self._member = member
        self._names = tuple(sorted(names))
        self._expect = len(names) or expect
        self._settle_s = settle_s
        self.own_floor = own_floor
        """The floor that this agent advertises."""
        self.floor = 0
        """The floor agreed for the group."""
        self.voters: Set = ()
        self.ballot = 0
        self.promised = False
        self.why = "no agents have been checked yet"
        """What bootstrap is waiting for, shown to operators."""
        self._since = 0.0

    def keep(self, voters: Set, floor: int, now: float) -> None:
        """Record a promise that was just persisted or was recovered from disk."""
        self.voters, self.floor = voters, floor
        self.ballot = ballot_of(self._cluster, self._group, voters, floor)
        self.promised = True
        self._since = now

    def next_step(self, now: float, advertised: Mapping[str, MemberInfo]) -> Step:
        """Return the next step, given the other live agents' advertisements.

        On `promise`, the caller persists `voters` and `floor` and calls `keep`. On `withdraw`, it takes a new ID.
        """
        others = {name: info for name, info in advertised.items() if name != self._name}
        if self.promised:
            return self._collect(now, others)
        if any(info.group_id for info in others.values()):
            self.ballot = 0
            self.why = "there is a group already"
            return "wait"
        voters = self._choose(others)
        if not voters:
            self.ballot = 0
            return "wait"
        floor = max([self.own_floor, *(others[name].floor for name, _ in voters if name != self._name)])
        ballot = ballot_of(self._cluster, self._group, voters, floor)
        if ballot != self.ballot:
            self.voters, self.floor, self.ballot, self._since = voters, floor, ballot, now
        if now - self._since < self._settle_s:
            self.why = f"found {plural(len(voters), 'agent')}; waiting for membership to stabilize"
            return "wait"
        missing = [name for name, _ in voters if name != self._name and others[name].ballot != ballot]
        if missing:
            self.why = f"{', '.join(missing)} currently propose different bootstrap members"
            return "wait"
        return "promise"

    def _choose(self, others: Mapping[str, MemberInfo]) -> Set:
        eligible = {name: info.member for name, info in others.items() if info.expect == self._expect and info.member}
        eligible[self._name] = self._member
        if self._names:
            missing = [name for name in self._names if name not in eligible]
            if missing:
                self.why = f"{', '.join(missing)} in `bootstrap` are missing or configured differently"
                return ()
            chosen = list(self._names)
        else:
            if len(eligible) < self._expect:
                self.why = f"found {len(eligible)} agents with bootstrap_expect {self._expect}"
                return ()
            chosen = sorted(eligible)[: self._expect]
            if self._name not in chosen:
                self.why = f"{', '.join(chosen)} bootstrap the group; this agent joins it"
                return ()
        return tuple((name, eligible[name]) for name in chosen)

    def _collect(self, now: float, others: Mapping[str, MemberInfo]) -> Step:
        missing = []
        for name, member in self.voters:
            info = others.get(name)
            if name == self._name or (info is not None and info.member == member and self.ballot in (info.group_id, info.promised)):
                continue
            missing.append(name)
        if not missing:
            return "found"
        self.why = f"{', '.join(missing)} have not promised yet"
        elsewhere = any(info.group_id not in (0, self.ballot) for info in others.values())
        return "withdraw" if elsewhere or now - self._since > PROMISE_S else "wait"
