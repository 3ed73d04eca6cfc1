"""How many more voters a group can lose, and when a member's problem needs an operator."""

import pytest

from agent.cli.doctor import dependencies
from agent.consensus import report
from agent.consensus.health import Follower, HealthMonitor, nearly_full_limits
from agent.consensus.machine.commands import Put
from agent.consensus.machine.config import Limits
from agent.consensus.machine.machine import Machine
from agent.consensus.replica.log import Members, Peer

DOWN = Follower(is_responsive=False)


def assess(monitor, now, voters=3, commit=0, is_byzantine=False, **impaired):
    names = "abcdefg"[:voters]
    members = Members(voters=tuple(range(1, voters + 1)), peers=tuple(Peer(id, name) for id, name in enumerate(names, 1)))
    followers = {peer.id: impaired.get(peer.name, Follower(is_responsive=True, match=commit)) for peer in members.peers[1:]}
    return monitor.assess(now, members, followers, commit, is_byzantine, ())


def findings(health):
    group = {"state": "member", "leader_name": "a", "leader": 1, "writable": True, "groups_seen": 1, "health": report.health(health)}
    return [(finding.grave, finding.what) for finding in dependencies.consensus(group | {"global": None})]


@pytest.mark.parametrize(
    ("voters", "down", "is_byzantine", "can_lose"),
    [
        (1, "", False, 0),
        (3, "", False, 1),
        (4, "d", False, 0),
        (5, "e", False, 1),
        (5, "de", False, 0),
        (4, "", True, 1),
        (7, "g", True, 1),
    ],
)
def test_margin_counts_working_voters_above_the_quorum(voters, down, is_byzantine, can_lose):
    assert assess(HealthMonitor(60), 0, voters, is_byzantine=is_byzantine, **dict.fromkeys(down, DOWN)).can_lose == can_lose


def test_rolling_restart_lowers_the_margin_but_raises_nothing():
    monitor = HealthMonitor(60)
    for second in range(180):
        health = assess(monitor, second, **{"bcb"[second // 60]: DOWN} if second % 60 < 45 else {})
        assert health.can_lose == (second % 60 >= 45) and not findings(health)


def test_voter_that_stays_down_is_named():
    monitor = HealthMonitor(60)
    assess(monitor, 0, c=DOWN)
    assert findings(assess(monitor, 60, c=DOWN)) == [(True, "voter c is down: the group cannot lose another voter")]


def test_new_leader_does_not_start_the_wait_again():
    health = assess(HealthMonitor(60), 0, 5, c=Follower(is_responsive=False, failed_s=600))
    assert findings(health) == [(False, "voter c is down: the group can lose 1 more voter")]


@pytest.mark.parametrize(("lag_s", "expected"), [(2, []), (20, ["voter b cannot catch up with the leader"])])
def test_follower_that_advances_but_stays_far_behind_is_named(lag_s, expected):
    monitor = HealthMonitor(60)
    for second in range(100, 190):
        health = assess(monitor, second, commit=1000 * second, b=Follower(is_responsive=True, match=1000 * (second - lag_s)))
    assert [text.partition(":")[0] for _, text in findings(health)] == expected


def test_keys_with_a_ttl_fill_the_leases():
    machine = Machine(limits=Limits(leases=10))
    for number in range(9):
        assert not nearly_full_limits(machine)
        machine.kv.on_put(Put(b"%d" % number, b"", ttl_ms=1000))
    assert nearly_full_limits(machine) == ("leases",)
