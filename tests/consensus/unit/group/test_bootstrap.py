"""Group bootstrap, without a network."""

import random

import pytest
from msgspec.structs import replace

from agent.cluster.gossip.facts import VOTER, MemberInfo
from agent.consensus.bootstrap import PROMISE_S, Bootstrap
from tests.harness.budget import sampled

SETTLE_S = 1.0


class Agents:
    """Candidates that see each other's member info immediately, except for the pairs in `hidden`."""

    def __init__(self, names: str, bootstrap: tuple[str, ...] = (), expect: int = 0) -> None:
        self.now = 0.0
        self.parts: dict[str, Bootstrap] = {}
        self.founded: dict[str, int] = {}
        self.ids: dict[str, int] = {}
        self.floors: dict[str, int] = {}
        self.hidden: set[tuple[str, str]] = set()
        self.bootstrap = bootstrap
        self.expect = expect
        for number, name in enumerate(names, 1):
            self.ids[name] = number
            self.parts[name] = self.make(name)

    def make(self, name: str) -> Bootstrap:
        return Bootstrap("blue", "main", name, self.ids[name], self.bootstrap, self.expect, SETTLE_S, self.floors.get(name, 0))

    def info(self, name: str) -> MemberInfo:
        part = self.parts[name]
        return MemberInfo(
            group_id=self.founded.get(name, 0),
            member=self.ids[name],
            wants=VOTER,
            expect=len(self.bootstrap) or self.expect,
            ballot=part.ballot,
            promised=part.ballot if part.promised else 0,
            floor=part.own_floor,
        )

    def seats(self, name: str) -> dict[str, MemberInfo]:
        return {other: self.info(other) for other in self.parts if other != name and (name, other) not in self.hidden}

    def next_step(self, name: str) -> str:
        part = self.parts[name]
        if name in self.founded:
            return "found"
        step = part.next_step(self.now, self.seats(name))
        if step == "promise":
            part.keep(part.voters, part.floor, self.now)
        elif step == "found":
            self.founded[name] = part.ballot
        elif step == "withdraw":
            self.ids[name] += 100
            self.parts[name] = self.make(name)
        return step

    def run(self, seconds: float, rng: random.Random | None = None) -> None:
        for _ in range(int(seconds / 0.25)):
            names = list(self.parts)
            if rng is not None:
                rng.shuffle(names)
            for name in names:
                self.next_step(name)
            self.now += 0.25


def test_named_agents_bootstrap_once_all_are_present() -> None:
    agents = Agents("ab", bootstrap=("a", "b", "c"))
    agents.run(10)
    assert not agents.founded
    assert "c in `bootstrap`" in agents.parts["a"].why
    agents.ids["c"] = 3
    agents.parts["c"] = agents.make("c")
    agents.run(3)
    assert set(agents.founded) == {"a", "b", "c"} and len(set(agents.founded.values())) == 1


def test_first_names_bootstrap_and_extra_agents_join() -> None:
    agents = Agents("edcba", expect=3)
    agents.run(4)
    assert set(agents.founded) == {"a", "b", "c"} and len(set(agents.founded.values())) == 1
    assert "already" in agents.parts["d"].why


def test_fewer_than_expected_wait() -> None:
    agents = Agents("ab", expect=3)
    agents.run(20)
    assert not agents.founded and "2 agents" in agents.parts["a"].why


def test_existing_group_prevents_bootstrap() -> None:
    agents = Agents("abc", expect=3)
    seats = agents.seats("a")
    seats["z"] = MemberInfo(group_id=77, member=9, wants=VOTER)
    for at in range(40):
        assert agents.parts["a"].next_step(at * 0.25, seats) == "wait"


def test_unfulfilled_promise_is_withdrawn_under_a_new_id() -> None:
    agents = Agents("abc", expect=3)
    agents.run(1.25)
    assert agents.parts["a"].promised
    agents.hidden = {("a", "b"), ("a", "c")}
    agents.founded.clear()
    before = agents.ids["a"]
    agents.now += PROMISE_S + 1
    assert agents.next_step("a") == "withdraw"
    assert agents.ids["a"] != before


@pytest.mark.parametrize("seed", sampled(range(200), quick=20))
def test_no_agent_bootstraps_two_groups_under_any_visibility(seed: int) -> None:
    """Views change at random and agents lose their ids; no two bootstrapped groups share a voter."""
    rng = random.Random(seed)
    named = rng.random() < 0.5
    agents = Agents("abcdef"[: 3 if named else rng.randint(3, 6)], ("a", "b", "c") if named else (), 0 if named else 3)
    agents.floors = {name: rng.choice((0, 5, 9)) for name in agents.parts}
    agents.parts = {name: agents.make(name) for name in agents.parts}
    voters: dict[int, tuple[tuple[str, int], ...]] = {}
    floors: dict[int, int] = {}
    for _ in range(60):
        agents.hidden = {(one, other) for one in agents.parts for other in agents.parts if rng.random() < 0.3}
        if rng.random() < 0.1:
            agents.now += PROMISE_S
        agents.run(rng.choice((0.25, 1.0, 3.0)), rng)
        for name, ballot in agents.founded.items():
            voters[ballot] = agents.parts[name].voters
            assert floors.setdefault(ballot, agents.parts[name].floor) == agents.parts[name].floor, "they begin from one state"
    seen: set[tuple[str, int]] = set()
    for each in voters.values():
        assert not seen & set(each)
        seen |= set(each)
    # A group works once a majority of its voters has bootstrapped it.
    works = [ballot for ballot, each in voters.items() if sum(agents.founded.get(name) == ballot for name, _ in each) * 2 > len(each)]
    assert len(works) <= (1 if named else 2)


def test_a_restarted_agent_keeps_its_promise() -> None:
    agents = Agents("abc", expect=3)
    agents.run(1.25)
    voters, floor = agents.parts["b"].voters, agents.parts["b"].floor
    assert agents.parts["b"].promised
    agents.parts["b"] = agents.make("b")
    agents.parts["b"].keep(voters, floor, agents.now)
    agents.founded.pop("b", None)
    agents.run(2)
    assert len(set(agents.founded.values())) == 1 and set(agents.founded) == {"a", "b", "c"}


def test_ballot_identifies_members_and_ids() -> None:
    one, other = Agents("abc", expect=3), Agents("abc", expect=3)
    other.ids["c"] = 30
    other.parts["c"] = other.make("c")
    for agents in (one, other):
        agents.run(0.25)
    assert one.parts["a"].ballot != other.parts["a"].ballot
    assert replace(MemberInfo(), ballot=one.parts["a"].ballot).ballot < 2**53


def test_numbering_starts_above_the_highest_floor() -> None:
    agents = Agents("abc", expect=3)
    agents.floors = {"a": 5, "b": 9, "c": 7}
    agents.parts = {name: agents.make(name) for name in "abc"}
    agents.run(4)
    assert len(agents.founded) == 3 and len(set(agents.founded.values())) == 1
    assert {part.floor for part in agents.parts.values()} == {9}
