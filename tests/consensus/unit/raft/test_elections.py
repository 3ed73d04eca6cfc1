"""Election timers, votes and terms at one replica."""

from math import inf
from random import Random

import pytest

from agent.consensus.raft import quorum
from agent.consensus.raft.config import RaftConfig
from agent.consensus.raft.context import ELECTION_S_MAX, EXTENDED_TIMEOUT_HOLD_S, RaftContext
from agent.consensus.replica import io
from agent.consensus.replica.log import COMMAND, Entry, HardState, Recovered
from tests.consensus.unit.raft.scripted import INSTANT, ORIGIN, Replica, leader, only


def candidate(description="1 voters 1 2 3"):
    """A candidate for term 2 since time 1."""
    replica = Replica(description)
    replica.run(1)
    replica.step("2: prevoted 2 yes")
    return replica


def election_timeout(replica):
    """Let the replica time out, and return how long it waits next."""
    started = replica.wake_at
    replica.wake(started)
    return replica.wake_at - started


@pytest.mark.parametrize(("priority", "timeout"), [(4, 1.875), (5, 1.75), (6, 1.375)])
def test_priority_selects_a_half_of_the_timeout_range(priority, timeout):
    replica = Replica(f"1 voters 1 2 3 learners 4 priority 1={priority} 2=5 4=9", jitter=0.75)
    assert replica.wake_at == timeout


@pytest.mark.parametrize("lost", [1, 3])
def test_lost_leader_does_not_count_in_the_priority_order(lost):
    replica = Replica(f"2 voters 1 2 3 priority {lost}=9")
    replica.step(f"{lost}: heartbeat 2 commit 1 round 1")
    assert replica.wake_at == 1.5
    replica.step(f"{4 - lost}: heartbeat 3 commit 1 round 1")
    assert replica.wake_at == 1


def test_reelected_leader_still_counts_in_the_priority_order():
    replica = Replica("2 voters 1 2 3 priority 1=9")
    replica.step("1: heartbeat 2 commit 1 round 1", "1: heartbeat 3 commit 1 round 1")
    assert replica.core.term == 3
    assert replica.wake_at == 1.5


def test_heartbeats_keep_the_drawn_timeout():
    replica = Replica("2 voters 1 2 3")
    replica.step("1: heartbeat 300 commit 1 round 1")
    replica.jitter.value = 0.5
    replica.step("1: heartbeat 300 commit 1 round 2", at=0.25)
    assert replica.wake_at == 1.25


def test_each_late_vote_doubles_the_timeout_up_to_a_cap():
    replica = Replica("1 voters 1 2 3 term 2 election_s=0.75")
    replica.wake(0.75)
    timeouts = []
    for _ in range(5):
        replica.step("2: voted 2 yes")
        timeouts.append(election_timeout(replica))
    assert timeouts == pytest.approx([1.5, 3, 6, ELECTION_S_MAX, ELECTION_S_MAX])


def test_timeout_above_the_cap_is_neither_extended_nor_shortened():
    replica = Replica("1 voters 1 2 3 term 2 election_s=32")
    replica.wake(32)
    replica.step("2: voted 2 yes")
    assert election_timeout(replica) == 32


@pytest.mark.parametrize("delay", [0, 5])
def test_extended_timeout_expires_and_then_starts_over(delay):
    replica = candidate()
    replica.step("2: voted 1 yes", "3: voted 1 yes")
    expiry = 1 + EXTENDED_TIMEOUT_HOLD_S
    replica.wake(expiry - 4)
    assert replica.wake_at == expiry
    replica.wake(expiry + delay)
    assert replica.wake_at == expiry + delay + 1
    replica.step("2: voted 2 yes")
    assert election_timeout(replica) == 2


@pytest.mark.parametrize("reply", ["voted 1 no", "prevoted 1 yes", "prevoted 2 yes", "prevoted 3 yes"])
def test_other_stale_replies_do_not_extend_the_timeout(reply):
    replica = candidate()
    assert replica.step(f"3: {reply}") == []
    assert replica.core.counters.ignored == 1
    assert election_timeout(replica) == 1


@pytest.mark.parametrize(("acked", "timeout"), [((), 2), ((2,), 1)])
def test_leader_that_never_got_a_reply_extends_its_timeout(acked, timeout):
    replica = leader(acked=acked)
    replica.run(2.125)
    assert replica.core.role == "follower"
    assert replica.wake_at == 2.125 + timeout


def test_vote_of_an_earlier_term_does_not_elect():
    replica = candidate()
    replica.step("2: voted 1 yes", "3: voted 1 yes")
    assert replica.core.role == "candidate"
    assert replica.core.counters.elections == 1


def test_follower_ignores_votes():
    replica = Replica("1 voters 1 2 3 term 2")
    assert replica.step("2: prevoted 3 yes", "3: prevoted 3 yes", "2: voted 2 no", "3: voted 2 no") == []
    assert replica.core.counters.ignored == 4


def test_refusal_contributes_no_witnessed_commands():
    replica = candidate()
    effects = replica.step("2: voted 2 no holds k=x", "3: voted 2 yes")
    assert only("write", effects) == ["write 2: term 2 vote 1 commit 1 2/2=noop"]


def test_more_votes_than_needed_also_win():
    assert quorum.vote((1, 2, 3), {1: True, 2: True, 3: True}) == quorum.WON


def test_own_vote_counts_only_once_it_is_durable():
    replica = Replica("1 voters 1 2 3")
    replica.by_hand = True
    replica.step("2: append 1 prev 1/1 commit 1 1/2", "2: append 1 prev 1/2 commit 1 1/3")
    replica.run(1)
    replica.step("2: prevoted 2 yes", "2: voted 2 yes", "3: voted 2 yes", "stored 2")
    assert replica.core.role == "candidate"
    replica.step("stored 3")
    assert replica.core.role == "leader"


@pytest.mark.parametrize("kind", ["vote", "prevote"])
def test_request_of_an_earlier_term_is_refused(kind):
    replica = Replica("2 voters 1 2 3 term 5")
    assert replica.step(f"1: {kind} 4 9/9") == [f"-> 1: {kind}d 5 no"]


@pytest.mark.parametrize("kind", ["vote", "prevote"])
@pytest.mark.parametrize(("vote", "answer"), [(0, "yes"), (2, "yes"), (1, "no"), (3, "no")])
def test_current_term_has_one_vote(kind, vote, answer):
    replica = Replica(f"4 voters 1 2 3 4 5 term 300 vote {vote}")
    assert only("->", replica.step(f"2: {kind} 300 1/1")) == [f"-> 2: {kind}d 300 {answer}"]


@pytest.mark.parametrize("kind", ["vote", "prevote"])
def test_term_with_a_leader_has_no_vote_left(kind):
    replica = Replica("2 voters 1 2 3")
    replica.step("1: heartbeat 300 commit 1 round 1")
    assert replica.step(f"3: {kind} 300 1/1") == [f"-> 3: {kind}d 300 no"]


def test_prevote_for_the_next_term_ignores_the_current_vote():
    replica = Replica("2 voters 1 2 3 term 5 vote 1")
    assert replica.step("3: prevote 6 1/1", at=1 - INSTANT) == []
    assert replica.core.counters.ignored == 1
    assert replica.step("3: prevote 6 1/1", at=1) == ["-> 3: prevoted 6 yes"]


def test_vote_is_dropped_if_the_term_ends_before_it_is_durable():
    replica = Replica("2 voters 1 2 3")
    replica.by_hand = True
    replica.step("1: vote 2 1/1", "3: vote 3 1/1", at=1)
    assert replica.step("stored") == ["-> 3: voted 3 yes"]


def test_each_vote_waits_only_for_its_own_write():
    replica = Replica("2 voters 1 2 3")
    replica.by_hand = True
    replica.step("1: vote 2 1/1", at=1)
    assert replica.step("1: vote 2 1/1") == []
    replica.step("3: record 2 1:k=x")
    assert replica.step("stored 1") == ["-> 1: voted 2 yes"] * 2


def test_repeated_vote_is_sent_at_once_after_a_later_lazy_write():
    replica = Replica("2 voters 1 2 3 log 1")
    replica.step("1: vote 2 1/2", "1: heartbeat 2 commit 2 round 1", at=1)
    assert replica.step("1: vote 2 1/2") == ["-> 1: voted 2 yes"]


def test_entries_ahead_of_the_stored_term_void_its_vote():
    replica = Replica("2 voters 1 2 3")
    replica.durable = Recovered(HardState(2, 3, 1), replica.durable.snapshot, (Entry(4, 2, COMMAND, b""),))
    replica.crash()
    assert only("write", replica.step(io.Applied(0))) == ["write 1: term 4 vote 0 commit 1"]


def test_recovered_disk_restarts_the_election_timer():
    replica = Replica("2 voters 1 2 3")
    replica.step("disk slow 0.1", at=0.5)
    assert replica.wake_at == 1
    replica.step("disk full")
    assert replica.wake_at == inf
    replica.step("disk well", at=5)
    assert replica.wake_at == 6


def test_recovered_disk_leaves_a_running_election_alone():
    replica = candidate()
    replica.step("disk full", "disk well", at=1.5)
    assert replica.wake_at == 2


@pytest.mark.parametrize(("lead", "wake_at"), [(True, 0), (False, 1)])
def test_new_epoch_has_no_lease_to_wait_for(lead, wake_at):
    replica = Replica("2 voters 1 2 3", started_at=-ORIGIN)
    replica.core.begin_epoch(lead)
    assert replica.core.next_wake() == wake_at
    assert "-> 1: voted 2 yes" in replica.step("1: vote 2 1/1")


@pytest.mark.parametrize("message", ["4: timeoutnow 1", "4: timeoutnow 3", "3: timeoutnow 2", "5: timeoutnow 2"])
def test_only_the_current_leader_can_start_a_transfer(message):
    replica = Replica("2 voters 1 2 3 4 5")
    replica.step("4: heartbeat 2 commit 1 round 1")
    assert replica.step(message) == []


def test_second_leader_in_a_term_stops_the_replica():
    with pytest.raises(AssertionError, match="two leaders"):
        leader().step("2: heartbeat 2 commit 1 round 1")


def test_leader_ignores_replies_of_an_earlier_term():
    replica = leader("1 voters 1 2 3 term 300", acked=())
    ignored = replica.core.counters.ignored
    assert replica.step("2: ack 300 2") == []
    assert replica.core.counters.ignored == ignored + 1
    assert "deliver 301/2=noop" in replica.step("2: ack 301 2")


def test_leader_ignores_replies_of_non_members():
    replica = leader()
    ignored = replica.core.counters.ignored
    assert replica.step("9: ack 2 2", "9: beat 2 round 0", "9: chunked 2 of 1 at 0", "unreachable 9") == []
    assert replica.core.counters.ignored == ignored + 3


@pytest.mark.parametrize("election_s", [1, 2])
def test_leader_resigns_only_after_a_whole_timeout_without_a_quorum(election_s):
    replica = leader(f"1 voters 1 2 3 election_s={election_s}")
    replica.run(1 + election_s)
    assert replica.core.role == "leader"
    replica.run(1.125 + election_s)
    assert replica.core.role == "follower"
    assert replica.core.lease_until == -inf


@pytest.mark.parametrize(("late_s", "resigns_at"), [(0.375, 2.25), (0.375 + INSTANT, 2.75 + INSTANT), (8, 10.375)])
def test_paused_leader_gets_half_a_timeout_to_read_replies(late_s, resigns_at):
    replica = leader()
    replica.run(1.75)
    replica.wake(1.875 + late_s)
    while replica.core.role == "leader":
        replica.wake(replica.wake_at)
    assert replica.now == ORIGIN + resigns_at


@pytest.mark.parametrize(("term", "vote"), [(5, 3), (4, 1), (4, 3)])
def test_term_never_decreases_and_its_vote_never_changes(term, vote):
    context = RaftContext(2, RaftConfig(), Random(0), Recovered(HardState(term=5, vote=1)), 0.0)
    with pytest.raises(AssertionError, match="a term has one vote"):
        context.set_term(term, vote)
