"""Linearizable reads at one replica: limits, rounds, leases and forwarding."""

from math import inf

import pytest

from tests.consensus.unit.raft.scripted import INSTANT, ORIGIN, Replica, leader, only


def follower(settings="", jitter=0.0):
    replica = Replica(f"2 voters 1 2 3 {settings}", jitter)
    replica.step("1: heartbeat 2 commit 1 round 1")
    return replica


def recipients(effects):
    return [int(line.split()[1].rstrip(":")) for line in only("heartbeat", effects)]


def assert_admits_two_reads(replica):
    assert only("refused", replica.step("read 101", "read 102", "read 103")) == ["refused #103: busy"]


@pytest.mark.parametrize("acked", [(), (2,)])
def test_pending_reads_are_bounded(acked):
    assert_admits_two_reads(leader("1 voters 1 2 3 max_reads=2", acked))


def test_answered_reads_free_their_slots():
    replica = leader("1 voters 1 2 3 max_reads=2", acked=())
    replica.step("read 1", "2: ack 2 2", "2: beat 2 round 1")
    replica.step("read 2 lease", "2: ask 2 7")
    replica.step("2: record 2 1:k=x", "read 3 lease", "2: ack 2 3")
    assert replica.core.counters.reads == 2, "lease reads are not counted"
    assert_admits_two_reads(replica)


def test_lost_reads_free_their_slots():
    replica = leader("1 voters 1 2 3 4 5 max_reads=2")
    effects = replica.step("read 1", "2: ask 2 7", "3: ack 3 0")
    assert only("#", effects) == ["refused #1: lost"]
    assert only("answer", effects) == ["-> 2: answer 3 7 0 no"]
    replica.lead(ORIGIN + 2)
    assert_admits_two_reads(replica)


def test_forwarded_reads_are_bounded():
    replica = follower("max_reads=300")
    effects = replica.step(*[f"read {ticket}" for ticket in range(301)])
    assert only("refused", effects) == ["refused #300: busy, ask 1"]


def test_round_confirms_only_reads_that_arrived_before_it():
    replica = leader()
    replica.step("read 1", "read 2", "read 3")
    assert replica.step("2: beat 2 round 2") == ["read #1 at 2", "read #2 at 2"]
    assert replica.step("2: beat 2 round 3") == ["read #3 at 2"]


def test_reordered_reply_does_not_undo_an_acknowledged_round():
    replica = leader("1 voters 1 2 3 4 5")
    replica.step("read 1", "read 2", "2: beat 2 round 2", "2: beat 2 round 1")
    assert replica.step("3: beat 2 round 2") == ["read #1 at 2", "read #2 at 2"]


def test_reply_to_a_round_that_was_never_sent_is_ignored():
    replica = leader()
    replica.step("read 1")
    assert replica.step("2: beat 2 round 2") == []


def test_read_returns_its_own_index_if_more_commits_meanwhile():
    replica = leader()
    replica.step("read 1", "propose a", "2: ack 2 3")
    assert replica.step("2: beat 2 round 1") == ["read #1 at 2"]


def test_reads_wait_for_their_fast_commands_to_commit():
    replica = leader()
    replica.step("2: record 2 1:a=x", "2: ask 2 7", "2: record 2 2:b=x", "2: record 2 3:c=x", "2: ask 2 8")
    assert only("answer", replica.step("2: ack 2 4")) == ["-> 2: answer 2 7 3"]
    assert only("answer", replica.step("2: ack 2 5")) == ["-> 2: answer 2 8 5"]


def test_lease_ends_exactly_at_its_expiry():
    replica = leader("1 voters 1 2 3 clock_drift=0.25")
    assert replica.core.lease_until == -inf
    replica.run(1.125, responsive=[2])
    assert replica.core.lease_until == ORIGIN + 1.875
    assert replica.step("read 1 lease", at=1.875 - INSTANT) == ["read #1 at 2"]
    assert only("read", replica.step("read 2 lease", at=1.875)) == []


def test_transfer_forfeits_the_lease():
    replica = leader()
    replica.run(1.125, responsive=[2])
    replica.step("transfer 2")
    assert replica.core.lease_until == -inf


def test_follower_has_no_lease():
    assert follower().core.lease_until == -inf


def measured_leader(description="3 voters 1 2 3"):
    """A leader at time 1.25 whose round trips take 1/64 s to member 1, and 1/32 s to member 2."""
    replica = leader(description, acked=[1, 2])
    replica.run(1.125)
    replica.step("1: beat 2 round 1", at=1.125 + 1 / 64)
    replica.step("2: beat 2 round 1", at=1.125 + 1 / 32)
    replica.run(1.25)
    return replica


@pytest.mark.parametrize("delay", [0, INSTANT])
def test_read_round_goes_to_all_after_two_round_trips(delay):
    replica = measured_leader()
    assert recipients(replica.step("read 1")) == [1]
    replica.step("read 2", at=1.25 + INSTANT)
    deadline = 1.25 + 2 / 64
    assert replica.wake_at == deadline
    assert replica.wake(deadline - INSTANT) == []
    assert recipients(replica.wake(deadline + delay)) == [1, 2]


def test_confirmed_round_restarts_the_deadline_for_the_next():
    replica = measured_leader()
    replica.step("read 1", "read 2")
    replica.step("1: beat 2 round 3", at=1.25 + 1 / 64)
    assert replica.wake_at == 1.25 + 3 / 64
    replica.step("1: beat 2 round 4")
    assert replica.wake_at == 1.375


@pytest.mark.parametrize(("woken_at", "expected"), [(1.375 + 1 / 64, [1]), (1.375 + 1 / 32, [2]), (1.5, [1, 2])])
def test_fastest_quorum_excludes_members_silent_for_two_heartbeats(woken_at, expected):
    replica = measured_leader()
    replica.wake(woken_at)
    assert recipients(replica.step("read 1")) == expected


def test_too_few_measured_members_make_no_fastest_quorum():
    replica = leader("1 voters 1 2 3 4 5")
    replica.run(1.125)
    replica.step("2: beat 2 round 1", at=1.15)
    replica.run(1.25)
    assert recipients(replica.step("read 1")) == [2, 3, 4, 5]


@pytest.mark.parametrize(("term", "expected"), [(1, ["-> 3: answer 2 7 0 no"]), (3, [])])
def test_leader_serves_only_requests_of_its_term(term, expected):
    assert leader().step(f"3: ask {term} 7") == expected


def test_follower_refuses_a_read_request():
    assert follower().step("3: ask 2 7") == ["-> 3: answer 2 7 0 no"]


@pytest.mark.parametrize("term", [1, 3])
def test_reply_of_another_term_can_only_refuse(term):
    replica = follower()
    replica.step("read 5")
    assert replica.step(f"1: answer {term} 1 9") == []
    assert replica.step(f"1: answer {term} 1 0 no") == ["refused #5: lost, ask 1"]


def test_reply_from_before_a_restart_does_not_match():
    replica = follower(jitter=0.25)
    (request,) = replica.step("read 5")
    replica.jitter.value = 0.25 + 2**-30
    replica.crash()
    replica.step("1: heartbeat 2 commit 1 round 2", "read 6")
    assert replica.step(f"1: answer 2 {request.split()[-1]} 9") == []


@pytest.mark.parametrize("delay", [0, INSTANT])
def test_forwarded_reads_are_retried_separately_and_then_lost(delay):
    replica = follower()
    replica.step("read 5")
    replica.step("read 6", at=0.125)
    assert replica.wake(0.25 + delay) == ["-> 1: ask 2 1"]
    replica.step("1: heartbeat 2 commit 1 round 2", at=0.5)
    assert replica.wake(1 + delay) == ["refused #5: lost, ask 1", "-> 1: ask 2 2"]


def test_forwarded_read_is_lost_with_the_leader():
    replica = follower()
    replica.step("read 5")
    assert only("#", replica.step("3: heartbeat 3 commit 1 round 1")) == ["refused #5: lost, ask 3"]
