"""Valid memberships, the promotion of learners, and removal."""

from math import inf

import pytest
from msgspec import msgpack

from agent.consensus.raft import confchange
from agent.consensus.raft.membership import plan
from agent.consensus.raft.messages import Append
from agent.consensus.replica import io
from agent.consensus.replica.log import MEMBERS, Entry, Members, Peer
from tests.consensus.unit.raft.rig import group_of
from tests.consensus.unit.raft.scripted import INSTANT, Replica, leader, only


def group(voters=(1, 2, 3), learners=(), priority=1, **fields):
    """A membership whose last member has that priority."""
    ids = [*voters, *learners]
    peers = [Peer(member, "n") for member in ids[:-1]] + [Peer(member, "n", priority=priority) for member in ids[-1:]]
    return Members(voters=tuple(voters), learners=tuple(learners), peers=tuple(peers), **fields)


VALID = {
    "one voter": group([1]),
    "nine voters": group(range(1, 10)),
    "1024 members": group(learners=range(4, 1025)),
    "largest id": group(learners=[2**53 - 1]),
    "priority 0": group(priority=0),
    "priority 9": group(priority=9),
}
INVALID = {
    "no voter": group([]),
    "ten voters": group(range(1, 11)),
    "1025 members": group(learners=range(4, 1026)),
    "voter and learner": group(learners=[3]),
    "repeated voter": group([1, 2, 2]),
    "repeated learner": group(learners=[4, 4]),
    "joint": group(outgoing=(1,)),
    "pending demotion": group(learners_next=(1,)),
    "pending promotion": group(target=(1,)),
    "id 0": group(learners=[0]),
    "negative id": group(learners=[-1]),
    "id at the bound": group(learners=[2**53]),
    "id above the bound": group(learners=[2**53 + 1]),
    "negative priority": group(priority=-1),
    "priority 10": group(priority=10),
    "no electable voter": group([1], priority=0),
    "unknown peer": Members(voters=(1, 2, 3, 4)),
}


@pytest.mark.parametrize("name", VALID)
def test_valid_membership_is_planned(name):
    planned = plan(group_of(3), VALID[name])
    assert (planned.target or planned.voters) == VALID[name].voters


@pytest.mark.parametrize("name", INVALID)
def test_invalid_membership_is_refused(name):
    assert plan(group_of(3), INVALID[name]) is None


def test_no_change_starts_from_a_joint_configuration():
    assert plan(group(outgoing=(1, 2)), group()) is None


def test_ignored_changes_do_not_hide_later_ones():
    changes = [(confchange.UPDATE, 1), (confchange.VOTER, 0), (confchange.LEARNER, 4)]
    assert confchange.simple(group(), changes).learners == (4,)


def test_follower_redirects_a_change():
    assert Replica("2 voters 1 2 3").step("change voters 1 2") == ["refused #99: not_leader"]


def promoting(settings=""):
    """A leader that committed index 3 at time 1, which adds learner 4 for promotion."""
    replica = leader(f"1 voters 1 2 3 {settings}")
    replica.step("change voters 1 2 3 4", "2: ack 2 3")
    return replica


def test_joint_configurations_are_marked_to_end_automatically():
    replica = promoting()
    replica.step("4: ack 2 3")
    assert replica.core.members.auto_leave
    assert plan(group_of(3), group([1, 2])).auto_leave


def test_promotion_waits_for_its_entry_to_commit():
    replica = leader()
    replica.step("change voters 1 2 3 4", "propose a", "4: ack 2 4")
    assert replica.core.members.learners == (4,)
    replica.step("2: ack 2 4")
    assert replica.core.members.voters == (1, 2, 3, 4)


@pytest.mark.parametrize(("round_s", "learners"), [(1 - INSTANT, ()), (1, (4,)), (1.5, (4,))])
def test_learner_must_finish_a_round_within_an_election_timeout(round_s, learners):
    replica = promoting()
    replica.step("4: ack 2 3", at=1 + round_s)
    assert replica.core.members.learners == learners


def test_promotion_is_abandoned_after_the_last_slow_round():
    replica = promoting("promotion_rounds_max=3")
    for number in (1, 2, 3):
        replica.step("propose a")
        replica.run(1 + number * 1.25, responsive=[2])
        assert replica.core.members.target
        replica.step(f"4: ack 2 {2 + number}")
    assert only("(4 does not catch up)", replica.run(4.875, responsive=[2]))
    assert replica.core.members.target == ()


def test_promotion_is_abandoned_when_a_round_times_out():
    replica = promoting("promotion_timeout_s=2")
    replica.run(3 - INSTANT, responsive=[2])
    assert replica.core.members.target
    replica.run(3, responsive=[2])
    assert replica.core.members.target == ()


def test_only_a_non_member_is_told_that_it_is_gone():
    replica = leader("1 voters 1 2 3 learners 4")
    assert replica.step("2: prevote 3 2/2", "4: prevote 3 2/2") == []
    assert replica.step("9: prevote 3 2/2") == ["-> 9: gone 2 1"]


def test_removed_member_is_told_only_after_the_commit():
    replica = leader("1 voters 1 2 3 learners 4")
    replica.step("change voters 1 2 3")
    assert replica.step("4: prevote 3 2/2") == []
    replica.step("2: ack 2 3")
    assert replica.step("4: prevote 3 2/2") == ["-> 4: gone 2 3"]


def test_follower_tells_no_one_that_it_is_gone():
    assert Replica("2 voters 1 2 3").step("9: prevote 3 2/2") == []


@pytest.mark.parametrize(("notice", "role"), [("2 1", "removed"), ("3 5", "removed"), ("1 5", "follower"), ("3 0", "follower")])
def test_removal_notice_must_not_be_outdated(notice, role):
    replica = Replica("2 voters 1 2 3 term 2")
    effects = replica.step(f"1: gone {notice}")
    assert replica.core.role == role
    assert effects == (["removed term 2 leader 0 voters 1,2,3"] if role == "removed" else [])


def test_removal_notice_does_not_make_a_follower_forget_its_leader():
    replica = Replica("2 voters 1 2 3")
    replica.step("1: heartbeat 2 commit 1 round 1", "1: gone 2 1")
    assert replica.core.leader == 1


def test_leader_ignores_a_removal_notice():
    assert leader().step("2: gone 2 9") == []


def membership_append(index, members, commit):
    previous_term = 1 if index == 2 else 2
    entry = Entry(2, index, MEMBERS, msgpack.encode(members))
    return io.Receive(1, Append(2, index - 1, previous_term, commit, (entry,)))


def test_added_member_learns_of_its_removal_from_the_log():
    replica = Replica("4 voters 1 2 3")
    replica.by_hand = True
    replica.step(membership_append(2, group(learners=[4]), commit=2), membership_append(3, group(), commit=2))
    assert replica.core.role == "learner"
    assert "removed term 2 leader 1 voters 1,2,3" in replica.step("1: heartbeat 2 commit 3 round 1")


@pytest.mark.parametrize(("commit", "campaigns"), [(3, True), (4, False), (5, False)])
def test_removed_voter_campaigns_until_its_removal_commits(commit, campaigns):
    replica = Replica("4 voters 1 2 3")
    for index, members in enumerate([group(learners=[4]), group(outgoing=(1, 2, 3, 4)), group()], 2):
        replica.step(membership_append(index, members, commit=1))
    replica.step(f"1: append 2 prev 2/4 commit {commit} 2/5")
    replica.run(1)
    assert (replica.wake_at < inf) == campaigns
