"""A follower's appends, acknowledgements and snapshot installation."""

import pytest

from agent.consensus.raft.messages import Append
from agent.consensus.replica import io
from agent.consensus.replica.log import SnapshotMeta
from tests.consensus.unit.raft.scripted import Replica, only


def follower(log="", me=2, leader=1):
    """A follower in term 3."""
    replica = Replica(f"{me} voters 1 2 3 {log} term 3")
    replica.step(f"{leader}: heartbeat 3 commit 0 round 1")
    return replica


def installing(replica, leader=1):
    """Deliver the whole snapshot at 3/9."""
    replica.step(f"{leader}: chunk 3 of 3/9 at 0 10 last")
    return replica


def test_append_that_overlaps_the_commit_index_adds_the_rest():
    replica = follower("log 2 2 2 2 commit 5")
    effects = replica.step("1: append 3 prev 2/3 commit 5 2/4 2/5 3/6 3/7")
    assert effects == ["write 1: term 3 vote 0 commit 5 3/6 3/7", "-> 1: ack 3 7"]


def test_append_below_the_compacted_prefix_is_acknowledged_at_the_commit_index():
    replica = follower("log 2 2 2 2 commit 5 margin_entries=0")
    replica.step("snapshot 5")
    assert replica.step("1: append 3 prev 1/1 commit 2 2/2") == ["-> 1: ack 3 5"]
    assert replica.step("1: append 3 prev 2/3 commit 2 2/4 2/5") == ["-> 1: ack 3 5"]
    assert replica.core.commit == 5


def test_conflicting_entry_of_a_higher_term_is_replaced():
    replica = follower("log 2")
    assert "write 1: term 3 vote 0 commit 1 1/2" in replica.step("1: append 3 prev 1/1 commit 1 1/2")


@pytest.mark.parametrize("term", [1, 3])
def test_append_after_an_entry_of_another_term_is_rejected(term):
    assert only("reject 3 2", follower("log 2").step(f"1: append 3 prev {term}/2 commit 1"))


def test_empty_log_acknowledges_nothing():
    replica = Replica("2 term 3")
    assert only("->", replica.step(io.Receive(1, Append(3, 0, 0, 0)))) == ["-> 1: ack 3 0"]


@pytest.mark.parametrize(("old", "new"), [(1, 3), (3, 1), (1, 1)])
def test_match_point_does_not_carry_over_to_the_next_term(old, new):
    replica = follower("log 2 2", leader=old)
    replica.step(f"{old}: append 3 prev 2/3 commit 1")
    assert only("->", replica.step(f"{new}: append 4 prev 1/1 commit 3")) == [f"-> {new}: ack 4 1"]
    assert replica.core.commit == 1


def test_acknowledgements_follow_the_writes():
    replica = follower()
    replica.by_hand = True
    replica.step("1: append 3 prev 1/1 commit 1 3/2", "1: append 3 prev 3/2 commit 1 3/3")
    assert replica.step("stored 1") == ["-> 1: ack 3 2"]
    assert replica.step("stored 2") == ["-> 1: ack 3 3"]


@pytest.mark.parametrize(("announced", "commit"), [(1, 2), (3, 3), (4, 4), (5, 2)])
def test_heartbeat_commits_only_forward_and_within_the_log(announced, commit):
    replica = follower("log 2 2 2 commit 2")
    replica.step(f"1: heartbeat 3 commit {announced} round 2")
    assert replica.core.commit == commit


def test_commit_index_is_saved_once():
    replica = follower("log " + "2 " * 300)
    assert only("write", replica.step("1: heartbeat 3 commit 300 round 2")) == ["write 1: term 3 vote 0 commit 300 (lazily)"]
    assert replica.step("1: heartbeat 3 commit 300 round 3") == ["-> 1: beat 3 round 3"]


def test_new_replica_reports_a_healthy_disk():
    replica = Replica("2 voters 1 2 3 term 3")
    assert only("->", replica.step("1: heartbeat 3 commit 1 round 1")) == ["-> 1: beat 3 round 1"]


def test_nothing_is_delivered_during_an_installation():
    replica = installing(follower("log 2"))
    assert replica.step("1: heartbeat 3 commit 2 round 2") == ["-> 1: beat 3 round 2"]


def test_installation_answers_only_offers_of_its_own_snapshot():
    replica = installing(follower())
    assert replica.step("1: chunk 3 of 3/9 at 0 0") == ["-> 1: chunked 3 of 9 at 10"]
    assert replica.step("1: chunk 3 of 3/12 at 0 0") == []


@pytest.mark.parametrize("index", [2, 3])
def test_snapshot_of_committed_entries_is_only_acknowledged(index):
    replica = follower("log 2 2 2 commit 4 margin_entries=0")
    replica.step("snapshot 4")
    assert replica.step(f"1: chunk 3 of 2/{index} at 0 0") == ["-> 1: ack 3 4"]


def test_snapshot_of_the_last_entry_commits_the_log():
    assert follower("log 2 2").step("1: chunk 3 of 2/3 at 0 0") == ["deliver 2/2 2/3", "-> 1: ack 3 3"]


@pytest.mark.parametrize("term", [1, 3])
def test_snapshot_that_conflicts_with_the_log_is_fetched(term):
    assert follower("log 2 2").step(f"1: chunk 3 of {term}/3 at 0 0") == ["-> 1: chunked 3 of 3 at 0"]


def test_unexpected_installation_report_is_ignored():
    replica = follower()
    replica.step("1: chunk 3 of 3/9 at 0 4")
    assert replica.step("installed 9") == []
    replica.step("1: chunk 3 of 3/9 at 4 6 last")
    assert replica.step(io.SnapshotStored(SnapshotMeta(index=7, term=3))) == []


@pytest.mark.parametrize("leader", [1, 3])
def test_installed_snapshot_is_acknowledged_and_compacted_once_durable(leader):
    replica = follower(leader=leader)
    replica.by_hand = True
    replica.step(f"{leader}: append 3 prev 1/1 commit 1 3/2", f"{leader}: append 3 prev 3/2 commit 1 3/3")
    installing(replica, leader).step("installed 9")
    assert only("compact", replica.step("stored 2")) == []
    assert replica.step("stored 3") == [f"-> {leader}: ack 3 9", "compact up to 9"]


def test_later_write_also_releases_the_compaction():
    replica = installing(follower())
    replica.by_hand = True
    replica.step("installed 9")
    assert replica.step("1: append 3 prev 3/9 commit 9 3/10") == ["write 2: term 3 vote 0 commit 9 3/10"]
    assert "compact up to 9" in replica.step("stored 2")


def test_installation_without_a_leader_is_not_acknowledged():
    replica = installing(follower())
    replica.run(1)
    assert only("->", replica.step("installed 9")) == []


def snapshot(index, **fields):
    return SnapshotMeta(index=index, term=2, **fields)


@pytest.mark.parametrize(
    ("known", "taken", "adopted"),
    [
        (snapshot(3, size=5), snapshot(2), False),
        (snapshot(3, size=5, digest=b"a"), snapshot(4), True),
        (snapshot(3), snapshot(5), False),  # not committed
        (snapshot(3, size=5, digest=b"a"), snapshot(3, size=6), False),
        (snapshot(3), snapshot(3, size=6), False),
        (snapshot(3, size=5), snapshot(3, size=5, digest=b"a"), True),  # replaces an epoch's placeholder
    ],
)
def test_local_snapshot_must_be_committed_and_newer(known, taken, adopted):
    replica = follower("log 2 2 2 2 commit 4")
    assert replica.step(io.SnapshotTaken(known), io.SnapshotTaken(taken)) == []
    assert replica.core.log.snapshot == (taken if adopted else known)


def test_follower_keeps_the_margin_before_a_snapshot():
    replica = follower("log 2 2 2 2 commit 5 margin_entries=2")
    assert replica.step("snapshot 5") == ["compact up to 3"]
