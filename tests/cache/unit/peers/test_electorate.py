"""Which side of a fleet may decide conditional writes."""

from agent.cache.peers.core.electorate import FORGET_S, GROUP_SIZE, Electorate, Roster
from agent.cache.peers.core.ring import Ring


class Side:
    """One agent's view. Each letter is an agent."""

    def __init__(self, members):
        self.dead = set()
        self.electorate = Electorate(Ring, self.dead.__contains__)
        self.sees(members)

    def sees(self, members, dead="", draining="", now=0.0):
        self.dead.update(dead)
        self.dead.difference_update(members)
        self.electorate.update(Roster(frozenset(members), frozenset(draining)), now)
        return self.electorate.has_majority(now)


def test_a_minority_stays_one_although_it_detects_failures_one_by_one():
    side = Side("abcde")
    assert side.sees("abcd", dead="e", now=1.0)
    assert side.sees("abc", dead="d", now=FORGET_S)
    assert not side.sees("ab", dead="c", now=1.5 * FORGET_S)
    assert not side.electorate.has_majority(100 * FORGET_S)
    assert side.sees("abc", now=100 * FORGET_S)


def test_crashes_that_a_majority_has_outlasted_do_not_add_up():
    side = Side("abc")
    for number, (crashed, members) in enumerate([("c", "abd"), ("d", "abe"), ("e", "abf")]):
        assert side.sees("ab", dead=crashed, now=2 * FORGET_S * number)
        assert side.sees(members, now=2 * FORGET_S * number)


def test_half_a_fleet_decides_once_membership_forgets_the_rest():
    side = Side("ab")
    assert not side.sees("a", dead="b")
    side.dead.clear()
    assert side.electorate.has_majority(0.0)


def test_agents_that_drain_count_for_neither_side():
    side = Side("abc")
    assert side.sees("a", draining="bc")
    assert side.sees("a", dead="bc")
    side = Side("abc")
    assert side.sees("ab", draining="c")
    assert not side.sees("a", dead="b", draining="c")


def test_a_scale_down_after_a_crash_keeps_the_majority():
    side = Side("abc")
    assert side.sees("ab", dead="c")
    assert side.sees("a", draining="b")
    assert side.sees("a")


def test_a_group_is_bounded_and_includes_the_former_owner_that_drains():
    names = {f"agent-{number}" for number in range(50)}
    side = Side(names)
    owner = side.electorate.owner(b"key")
    side.sees(names - {owner}, draining=[owner])
    group = side.electorate.group(b"key")
    assert owner in group.witnesses and len(group.witnesses) <= GROUP_SIZE
