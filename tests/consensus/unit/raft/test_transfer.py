"""The choice of a successor, and the timing of leadership transfers."""

from itertools import pairwise

import pytest

from tests.consensus.unit.raft.scripted import INSTANT, leader, only

TO_2 = ["-> 2: timeoutnow 2"]
TO_3 = ["-> 3: timeoutnow 2"]
NO_SUCCESSOR = ["refused #98: invalid"]


def transfers(effects):
    return only("timeoutnow", effects)


def transfer_times(replica, until, responsive=(2, 3)):
    """When the leader told a member to campaign. No member ever does."""
    times = []
    while replica.wake_at <= until:
        now = replica.wake_at
        if transfers(replica.run(now, responsive)):
            times.append(now)
    return times


@pytest.mark.parametrize("target", [3, 4, 9])
def test_target_must_be_an_electable_voter(target):
    replica = leader("1 voters 1 2 3 learners 4 priority 3=0")
    assert replica.step(f"transfer {target}") == NO_SUCCESSOR


def test_learners_and_unelectable_voters_are_never_chosen():
    replica = leader("1 voters 1 2 3 learners 4 priority 3=0 4=9", acked=[3, 4])
    assert replica.step("transfer") == NO_SUCCESSOR
    assert transfers(replica.step("disk full") + replica.run(1.125)) == []
    assert transfers(replica.step("2: ack 2 2", "transfer")) == TO_2


def test_priority_outranks_log_length():
    replica = leader("1 voters 1 2 3 priority 2=2")
    replica.step("propose a", "3: ack 2 3")
    assert transfers(replica.step("transfer", "3: ack 2 3")) == []
    assert transfers(replica.step("2: ack 2 3")) == TO_2


@pytest.mark.parametrize("longest", [2, 3])
def test_longest_log_decides_between_equal_priorities(longest):
    replica = leader()
    replica.step("propose a", f"{longest}: ack 2 3")
    assert transfers(replica.step("transfer")) == [f"-> {longest}: timeoutnow 2"]


def test_only_the_target_is_told_to_campaign():
    replica = leader()
    replica.step("propose a", "transfer 3")
    assert transfers(replica.step("2: ack 2 3")) == []
    assert transfers(replica.step("3: ack 2 3")) == TO_3


@pytest.mark.parametrize("reply", ["ack 2 1", "ack 2 2", "ack 2 9", "reject 2 1 hint 1/1"])
def test_reply_without_progress_does_not_repeat_the_call_to_campaign(reply):
    replica = leader()
    assert transfers(replica.step("transfer 2")) == TO_2
    assert replica.step(f"2: {reply}") == []


@pytest.mark.parametrize(("disk", "expected"), [("slow 0.24", TO_2), ("slow 0.25", TO_3), ("slow 9", TO_3), ("full", TO_3)])
def test_successor_needs_a_disk_twice_as_fast_as_the_limit(disk, expected):
    replica = leader("1 voters 1 2 3 priority 2=2 disk_slow_s=0.5")
    replica.run(1.125, responsive=[2], disk=disk)
    assert transfers(replica.step("transfer")) == expected


@pytest.mark.parametrize(("silent_s", "expected"), [(0.375, TO_2), (0.375 + INSTANT, [])])
def test_successor_must_have_responded_within_three_heartbeats(silent_s, expected):
    assert transfers(leader().step("transfer", at=1 + silent_s)) == expected


def test_probed_member_is_no_successor():
    replica = leader("1 voters 1 2 3 priority 2=2")
    assert transfers(replica.step("unreachable 2", "transfer")) == TO_3


@pytest.mark.parametrize(("commands", "expected"), [("a b", []), ("a b c", TO_3)])
def test_successor_may_lag_by_at_most_the_margin(commands, expected):
    replica = leader("1 voters 1 2 3 priority 2=2 margin_entries=2")
    replica.step(f"propose {commands}")
    replica.step(f"3: ack 2 {replica.core.log.last}")
    assert transfers(replica.step("transfer")) == expected


@pytest.mark.parametrize(("disk", "reason"), [("slow 0.5", "slow disk"), ("full", "disk full or failed")])
def test_leader_with_a_bad_disk_hands_over_and_reports_why(disk, reason):
    replica = leader("1 voters 1 2 3 disk_slow_s=0.5", acked=[2])
    replica.step(f"disk {disk}")
    assert transfers(replica.run(1.125)) == TO_2
    assert only(f"({reason})", replica.step("2: heartbeat 3 commit 2 round 1"))


def test_transfer_blocks_changes_until_it_times_out():
    replica = leader()
    replica.step("transfer 2")
    replica.run(1.875, responsive=[2, 3])
    assert replica.step("change voters 1 2") == ["refused #99: transferring"]
    replica.run(2, responsive=[2, 3])
    assert "proposed #99 at 2/3" in replica.step("change voters 1 2")


def test_failed_priority_transfers_back_off_exponentially_up_to_a_cap():
    replica = leader("1 voters 1 2 3 priority 2=2 priority_settle_s=0.125")
    times = transfer_times(replica, until=35)
    pauses = [later - (earlier + 1) for earlier, later in pairwise(times)]
    assert times[0] == 1.125
    assert pauses == [0.125, 0.25, 0.5, 1, 2, 4, 8, 8]


@pytest.mark.parametrize(("disk", "starts_at"), [("slow 0.24", 2), ("slow 0.25", 2.5), ("slow 9", 2.5), ("full", 2.5)])
def test_bad_disk_restarts_the_settling_time(disk, starts_at):
    replica = leader("1 voters 1 2 3 priority 2=2 priority_settle_s=1 disk_slow_s=0.5")
    replica.run(1.5, responsive=[2], disk=disk)
    assert transfer_times(replica, until=2.75) == [starts_at]


@pytest.mark.parametrize(("back_at", "starts_at"), [(1.375, 2), (1.5, 2.5)])
def test_silence_beyond_three_heartbeats_restarts_the_settling_time(back_at, starts_at):
    replica = leader("1 voters 1 2 3 priority 2=2 priority_settle_s=1")
    replica.run(back_at - INSTANT, responsive=[3])
    assert transfer_times(replica, until=2.75) == [starts_at]


@pytest.mark.parametrize(("acks", "outcome"), [(["3: ack 2 3"], "proposed"), (["2: ack 2 3"], "refused"), ([], "refused")])
def test_priority_transfer_waits_until_the_target_has_all_commits(acks, outcome):
    replica = leader("1 voters 1 2 3 priority 2=2 priority_settle_s=0.125")
    replica.step("propose a", *acks)
    replica.run(1.125)
    assert only(f"{outcome} #2", replica.step("propose b"))


def test_priority_transfer_starts_if_the_target_is_ahead_of_the_commit_index():
    replica = leader("1 voters 1 2 3 4 5 priority 2=2 priority_settle_s=0.125")
    replica.step("propose a", "2: ack 2 3")
    assert transfers(replica.run(1.125)) == TO_2


@pytest.mark.parametrize("priority", [4, 5])
def test_leader_yields_only_to_a_higher_priority(priority):
    replica = leader(f"1 voters 1 2 3 priority 1=5 2={priority} priority_settle_s=0.125")
    assert transfer_times(replica, until=2) == []


@pytest.mark.parametrize(("priority", "expected"), [(1, TO_2), (0, [])])
def test_departing_leader_yields_to_any_electable_voter(priority, expected):
    replica = leader(f"1 voters 1 2 3 priority 1=5 2={priority} priority_settle_s=0.125", acked=[2])
    replica.step("change voters 2 3", "2: ack 2 3")
    assert transfers(replica.run(1.125)) == expected


@pytest.mark.parametrize(("voters", "outcome"), [("1 3 4", "proposed #1"), ("1 2 4", "refused #1: transferring")])
def test_transfer_is_cancelled_if_the_target_stops_being_a_voter(voters, outcome):
    replica = leader()
    replica.step(f"change voters {voters}", "3: ack 2 3", "transfer 2", "4: ack 2 3")
    assert replica.core.members.outgoing == (1, 2, 3)
    assert only(outcome, replica.step("propose a"))
