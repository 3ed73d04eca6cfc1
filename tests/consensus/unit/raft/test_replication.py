"""A leader's proposals, flow control, snapshot transfers and compaction."""

import pytest

from agent.consensus.raft.fast.keys import keys_of
from agent.consensus.raft.progress import NAMES, Progress
from agent.consensus.replica import io
from agent.consensus.replica.log import SnapshotMeta
from tests.consensus.unit.raft.scripted import INSTANT, leader, only


def position(replica, member=2):
    progress = replica.core.progress[member]
    return NAMES[progress.state], progress.match, progress.next


def test_command_may_have_exactly_the_maximum_size():
    replica = leader("1 voters 1 2 3 max_command_bytes=3")
    assert only("#", replica.step("propose abcd abc")) == ["refused #1: too_large", "proposed #2 at 2/3"]


def test_uncommitted_bytes_are_bounded_across_batches():
    replica = leader("1 voters 1 2 3 max_uncommitted_bytes=5")
    replica.step("propose abc")
    assert only("#", replica.step("propose de f")) == ["proposed #2 at 2/4", "refused #3: busy"]
    assert replica.step(io.Propose(((4, b""),))) == ["refused #4: busy"]


@pytest.mark.parametrize(("key_count", "answer"), [(1, "no"), (2, "yes"), (3, "no")])
def test_keys_count_only_if_each_entry_has_its_own(key_count, answer):
    replica = leader()
    replica.step(io.Propose(((1, b"a"), (2, b"b")), keys=(keys_of([b"other"]),) * key_count))
    assert f"-> 2: recorded 2 config 1 7:{answer}@5" in replica.step("2: record 2 7:k=x")


def test_key_is_free_as_soon_as_its_entry_commits():
    replica = leader()
    replica.step("fast k=a", "2: ack 2 3")
    assert "-> 2: recorded 2 config 1 7:yes@4" in replica.step("2: record 2 7:k=x")
    replica.step("2: record 2 8:k=y 9:k=z")
    counters = replica.core.counters
    assert (counters.fast_records, counters.fast_refused) == (3, 2)


@pytest.mark.parametrize(("records", "answers"), [("7:k=x", "7:no@4"), ("7:k=x 8:k=y", "7:no@4 8:no@5")])
def test_conflicting_fast_commands_are_answered_once_their_entries_are_durable(records, answers):
    replica = leader()
    replica.step("propose a")
    replica.by_hand = True
    assert only("recorded", replica.step(f"2: record 2 {records}")) == []
    assert replica.step("stored") == [f"-> 2: recorded 2 config 1 {answers}"]


@pytest.mark.parametrize("obstacle", ["transfer 2", "disk full"])
def test_leader_that_refuses_proposals_appends_no_fast_command(obstacle):
    replica = leader()
    replica.step(obstacle)
    assert replica.step("2: record 2 7:k=x") == ["-> 2: recorded 2 config 1 7:no"]


@pytest.mark.parametrize("term", [1, 3])
def test_leader_appends_no_fast_command_of_another_term(term):
    assert leader().step(f"2: record {term} 7:k=x") == ["-> 2: recorded 2 config 0 7:no"]


@pytest.mark.parametrize("delay", [0, INSTANT])
def test_commits_share_one_delayed_notice(delay):
    replica = leader("1 voters 1 2 3 commit_notice_s=0.0625")
    replica.step("propose a", at=1.03125)
    assert replica.step("2: ack 2 3") == ["deliver 2/3=a"]
    assert replica.wake_at == 1.0625
    assert replica.wake(1.0625 - INSTANT) == []
    assert replica.wake(1.0625 + delay) == ["-> 2: append 2 prev 2/3 commit 3", "-> 3: append 2 prev 2/3 commit 3"]
    assert replica.wake_at == 1.125


def test_notice_skips_followers_that_got_the_commit_index_with_entries():
    replica = leader("1 voters 1 2 3 commit_notice_s=0.0625 log " + "1 " * 300)
    replica.step("propose a")
    assert replica.wake(1.0625) == []


@pytest.mark.parametrize(("first", "is_full"), [("abcd", False), ("abcde", True), ("abcdef", True)])
def test_window_closes_at_its_byte_limit(first, is_full):
    replica = leader("1 voters 1 2 3 max_inflight_bytes=5")
    replica.step(f"propose {first}")
    assert (only("-> 2", replica.step("propose x")) == []) == is_full


def test_acknowledgement_frees_the_bytes_that_it_covers():
    replica = leader("1 voters 1 2 3 max_inflight_bytes=5")
    replica.step("propose a", "propose bcdef", "propose g")
    assert only("=g", replica.step("2: ack 2 3")) == []
    assert only("=g", replica.step("2: ack 2 4")) == ["-> 2: append 2 prev 2/4 commit 4 2/5=g"]


def test_full_window_is_probed_with_an_empty_append():
    replica = leader("1 voters 1 2 3 max_inflight=1")
    replica.step("propose a", "propose b")
    assert only("-> 2: append", replica.run(1.125, responsive=[2])) == ["-> 2: append 2 prev 2/3 commit 2"]


def test_caught_up_follower_gets_only_heartbeats():
    replica = leader("1 voters 1 2 3 log " + "1 " * 300)
    assert only("append", replica.run(1.25, responsive=[2, 3])) == []


def test_acknowledgement_beyond_the_log_is_ignored():
    replica = leader()
    assert replica.step("2: ack 2 3") == []
    assert position(replica) == ("replicate", 2, 3)


@pytest.mark.parametrize("rejected", [1, 2])
def test_rejection_of_a_matched_index_is_stale(rejected):
    replica = leader()
    replica.step("propose a")
    assert replica.step(f"2: reject 2 {rejected} hint 1/1") == []
    assert position(replica) == ("replicate", 2, 4)


@pytest.mark.parametrize("rejected", [3, 5])
def test_probe_ignores_the_rejection_of_another_probe(rejected):
    replica = leader("1 voters 1 2 3 log 1 1 1", acked=())
    assert replica.step(f"2: reject 2 {rejected} hint 1/1") == []
    assert position(replica) == ("probe", 0, 5)


@pytest.mark.parametrize(("hint", "next_index"), [("0/3", 4), ("1/4", 3), ("2/4", 5)])
def test_probe_skips_the_terms_that_the_hint_excludes(hint, next_index):
    replica = leader("1 voters 1 2 3 log 1 2 2 2", acked=())
    replica.step(f"2: reject 3 5 hint {hint}")
    assert position(replica) == ("probe", 0, next_index)


def test_unreachable_report_does_not_restart_a_probe():
    replica = leader("1 voters 1 2 3 log 1 1 1", acked=())
    replica.step("unreachable 2")
    assert position(replica) == ("probe", 0, 5)


def test_probe_never_goes_below_the_match_index():
    replica = leader()
    replica.step("propose a", "unreachable 2", "2: reject 2 2 hint 1/1")
    assert position(replica) == ("probe", 2, 3)


def test_probe_ends_only_with_a_current_acknowledgement():
    replica = leader()
    replica.step("propose a", "unreachable 2")
    assert replica.step("2: ack 2 1") == []
    assert replica.step("2: ack 2 2") == ["-> 2: append 2 prev 2/2 commit 2 2/3=a"]
    assert position(replica) == ("replicate", 2, 4)


def test_acknowledgement_ahead_of_the_pipeline_skips_those_entries():
    replica = leader("1 voters 1 2 3 max_inflight=1")
    replica.step("propose a", "propose b c d", "3: ack 2 3", "3: ack 2 6")
    assert only("-> 2", replica.step("2: ack 2 5")) == ["-> 2: append 2 prev 2/5 commit 6 2/6=d"]


def test_round_trip_time_is_smoothed_as_in_rfc_6298():
    progress = Progress(1, 0.0)
    estimates = []
    for sample_s in (0.5, 4.5, -0.5, 0.0):
        progress.note_round_trip(sample_s)
        estimates.append(progress.rtt_s)
    assert estimates == [0.5, 1.0, 1.0, 0.875]


def sending_snapshot(size=10):
    """A leader whose log ends in a snapshot at 2/5, which it has offered to member 2."""
    replica = leader("1 voters 1 2 3 margin_entries=0 snapshot_chunk_bytes=4", acked=[3])
    replica.step("propose a b c", "3: ack 2 5", f"snapshot 5 {size}", "2: reject 2 1 hint 0/0")
    assert position(replica) == ("snapshot", 0, 6)
    return replica


@pytest.mark.parametrize("reply", ["of 4 at 0", "of 6 at 0", "of 5 at 10", "of 5 at 11"])
def test_no_chunk_is_read_for_another_snapshot_or_past_the_end(reply):
    assert sending_snapshot().step(f"2: chunked 2 {reply}") == []


def test_snapshot_reply_outside_a_transfer_is_ignored():
    assert sending_snapshot().step("3: chunked 2 of 5 at 0") == []


def test_empty_snapshot_is_sent_again_if_the_follower_lacks_it():
    replica = sending_snapshot(size=0)
    assert replica.step("2: chunked 2 of 5 at 0") == ["-> 2: chunk 2 of 2/5 at 0 0 last"]
    assert replica.step("2: chunked 2 of 5 at 1") == []


def test_only_the_requested_chunk_is_sent():
    replica = sending_snapshot()
    replica.step("2: chunked 2 of 5 at 4")
    meta = replica.core.log.snapshot
    other = SnapshotMeta(index=4, term=2, size=10)
    for member, snapshot, offset in [(9, meta, 4), (3, meta, 0), (2, other, 4), (2, meta, 0), (2, meta, 8)]:
        assert replica.step(io.Chunk(member, snapshot, offset, b"data")) == []
    assert replica.step(io.Chunk(2, meta, 4, b"data")) == ["-> 2: chunk 2 of 2/5 at 4 4"]


def test_large_snapshot_ends_with_a_last_chunk():
    replica = sending_snapshot(size=1000)
    assert replica.step("2: chunked 2 of 5 at 998") == ["read chunk for 2: snapshot 5 at 998 size 2"]
    assert replica.step("chunk 2 998 2") == ["-> 2: chunk 2 of 2/5 at 998 2 last"]
    assert replica.step("2: chunked 2 of 5 at 1000") == []


def test_unanswered_offer_is_repeated_after_the_retry_timeout():
    replica = sending_snapshot()
    retry_at = 1 + replica.config.snapshot_retry_s
    assert only("chunk", replica.run(retry_at - INSTANT, responsive=[3])) == []
    assert only("chunk", replica.run(retry_at, responsive=[3])) == ["-> 2: chunk 2 of 2/5 at 0 0"]


def test_transfer_survives_stale_rejections_unreachable_reports_and_heartbeats():
    replica = sending_snapshot()
    assert replica.step("2: reject 2 1 hint 0/0", "unreachable 2") == []
    assert only("-> 2: append", replica.run(1.25, responsive=[2])) == []
    assert position(replica) == ("snapshot", 0, 6)


def test_follower_that_needs_a_snapshot_is_no_successor():
    replica = leader("1 voters 1 2 3 priority 2=9 margin_bytes=0", acked=[3])
    replica.step("propose a", "3: ack 2 3", "snapshot 3 10", "2: reject 2 1 hint 0/0")
    assert "-> 3: timeoutnow 2" in replica.step("transfer")


@pytest.mark.parametrize(("acked", "state"), [(2, "snapshot"), (3, "replicate"), (4, "replicate")])
def test_transfer_ends_once_the_follower_reaches_the_log(acked, state):
    replica = leader("1 voters 1 2 3 margin_entries=2", acked=[3])
    replica.step("propose a b c", "3: ack 2 5", "snapshot 5 10", "2: reject 2 1 hint 0/0")
    replica.step(f"2: ack 2 {acked}")
    assert position(replica)[0] == state


@pytest.mark.parametrize(("acked", "offers"), [(4, []), (5, ["-> 2: chunk 2 of 2/8 at 0 0"]), (6, ["-> 2: chunk 2 of 2/8 at 0 0"])])
def test_newer_snapshot_follows_if_the_log_was_compacted_meanwhile(acked, offers):
    replica = sending_snapshot()
    replica.step("propose d e f", "3: ack 2 8", "snapshot 8 10")
    assert replica.step(f"2: ack 2 {acked}") == offers


@pytest.mark.parametrize(("silent_s", "point"), [(0.5, 10), (1, 10), (1 + INSTANT, 12)])
def test_leader_keeps_entries_for_a_responsive_follower(silent_s, point):
    replica = leader("1 voters 1 2 3 margin_entries=2")
    replica.step("propose" + " x" * 12, "2: ack 2 10", "3: ack 2 14")
    assert replica.step("snapshot 14", at=1 + silent_s) == [f"compact up to {point}"]


@pytest.mark.parametrize("margin", ["margin_entries=3", "margin_bytes=3"])
def test_leader_keeps_at_most_four_margins(margin):
    replica = leader(f"1 voters 1 2 3 {margin}")
    replica.step("propose" + " x" * 28, "3: ack 2 30")
    assert replica.step("snapshot 30") == ["compact up to 18"]


def test_leader_keeps_as_much_as_a_large_snapshot_for_a_slow_follower():
    replica = leader("1 voters 1 2 3 margin_bytes=3")
    replica.step("propose" + " x" * 28, "3: ack 2 30")
    assert replica.step("snapshot 30 21") == ["compact up to 9"]
