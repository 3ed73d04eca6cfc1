"""Failure prediction and the disruption budget."""

from random import Random

import pytest
from msgspec.structs import replace

from agent.consensus.replica.log import Members
from agent.core.models.forest import Forest
from agent.fleet.coordinator.anomaly.observations import InsightsReport, Prediction, SignalHistory
from agent.fleet.coordinator.failure.budget import (
    Recovery,
    Replica,
    RetirementReport,
    member_report,
    next_baseline,
    objection,
    quorum_objection,
    shortage,
)
from agent.fleet.coordinator.failure.config import RecoveryConfig
from agent.fleet.coordinator.failure.retry_storm import StormDetector
from agent.fleet.coordinator.failure.trend import FAILURE_MODEL, LEAD, Predictor
from agent.fleet.insights.predictions import Predictions
from agent.fleet.insights.sampler import Reading
from agent.fleet.insights.status import Signal
from agent.runtime.cgroup import Cgroup, read_cgroup
from loadtest.insights import signals
from loadtest.insights.failures import predictor_alarms

RAMP = [index / 300 for index in range(300)]


@pytest.mark.parametrize("shape", signals.REGULAR_FAULTS)
def test_faults_alarm_once_5_to_15_minutes_ahead(shape):
    values = signals.fault(shape, Random(1))
    (index,) = predictor_alarms(values)
    assert 5 <= (len(values) - index) / 6 <= 15


@pytest.mark.parametrize("shape", sorted(set(signals.HARMLESS) - {"bounded cache"}))  # that one equals a leak until it stops
def test_look_alikes_stay_quiet(shape):
    assert not list(predictor_alarms(signals.harmless(shape, Random(1))))


def test_a_familiar_surge_does_not_alarm_but_a_later_leak_does():
    surge = [0.1] * 600 + [0.1 + index / 100 for index in range(60)]
    values = surge * 3 + [0.1] * 600 + RAMP[30:]
    first_surge, leak = predictor_alarms(values)
    assert first_surge < len(surge) and 30 <= len(values) - leak <= 90


def test_a_recent_cleanup_does_not_hide_a_leak():
    values = [0.6] * 200 + [0.2 + index / 300 for index in range(240)]
    (index,) = predictor_alarms(values)
    assert 30 <= len(values) - index <= 90


def test_trends_are_labelled_by_their_outcome():
    predictor = Predictor()
    samples = [sample for index, value in enumerate(RAMP) for sample in predictor.observe(index, value)]
    assert {sample.label for sample in samples} == {0, 1}
    assert all(FAILURE_MODEL.accepts(sample) and sample.label == (297 - sample.at <= LEAD) for sample in samples)


def test_an_active_model_decides():
    never = Forest(len(FAILURE_MODEL.features), (-1,), (), (), (), (), (-1.0,))
    assert list(predictor_alarms(RAMP[:280])) and not list(predictor_alarms(RAMP[:280], never))


def test_a_prediction_has_the_time_left_and_ends_with_a_restart():
    predictions = Predictions(10.0)
    for index in range(270):
        found = predictions.observe(index, Reading({"memory": Signal(index, 300)}, {}, None, False))
    assert [(one.signal, one.seconds_left) for one in found] == [("memory", 310.0)]
    assert predictions.observe(270, Reading({"memory": Signal(10, 300)}, {}, None, True)) == ()


def test_cgroup_limits_and_working_set(tmp_path):
    files = {"cpu.max": "50000 100000", "cpu.stat": "nr_periods 10\nnr_throttled 4", "memory.max": "1000", "memory.current": "900"}
    for name, text in {**files, "memory.stat": "inactive_file 300\nactive_file 100"}.items():
        (tmp_path / name).write_text(text)
    assert read_cgroup(Cgroup(tmp_path)) == {"cores": 0.5, "periods": 10, "throttled": 4, "memory_limit": 1000, "working_set": 500}
    (tmp_path / "memory.max").write_text("max")
    assert "memory_limit" not in read_cgroup(Cgroup(tmp_path))


def test_cgroup_v1_limits_and_working_set(tmp_path):
    files = {"cpu.cfs_quota_us": "50000", "cpu.cfs_period_us": "100000", "cpu.stat": "nr_periods 10\nnr_throttled 4"}
    files |= {"memory.limit_in_bytes": "1000", "memory.usage_in_bytes": "900"}
    for name, text in {**files, "memory.stat": "inactive_file 1\nactive_file 1\ntotal_inactive_file 300\ntotal_active_file 100"}.items():
        (tmp_path / name).write_text(text)
    assert read_cgroup(Cgroup(tmp_path)) == {"cores": 0.5, "periods": 10, "throttled": 4, "memory_limit": 1000, "working_set": 500}
    (tmp_path / "memory.limit_in_bytes").write_text("9223372036854771712")
    (tmp_path / "cpu.cfs_quota_us").write_text("-1")
    assert read_cgroup(Cgroup(tmp_path)) == {}


def replica(name, load=0.3, available=True, predictions=()):
    return Replica(name, 1, available, InsightsReport(utilization=load, predictions=predictions))


def past(phase, at=9_000):
    return Recovery(agent="x", instance=2, service="s", region="r", started_at=at, replicas=3, signal="memory", evidence="", phase=phase)


PAIR = [replica("a"), replica("b")]


@pytest.mark.parametrize(
    ("replicas", "history", "expected"),
    [
        (PAIR, [past("dry_run")] * 9 + [past("failed", at=0)], ""),
        (PAIR[:1], [], "last available"),
        ([replica(name, 0.6) for name in "abc"], [], "80% utilization"),
        ([replica(name, None) for name in "abc"], [], "unknown"),
        ([*PAIR, replica("c", available=False)], [], "unavailable_max"),
        ([*PAIR, replica("c", predictions=(Prediction("queue", 1, 1, 1, ""),))], [], "saturate"),
        (PAIR, [past("replacing")], "unavailable_max"),
        (PAIR, [past("done")] * 6, "per_hour_max"),
        (PAIR, [past("failed")], "failed"),
    ],
)
def test_disruption_budget(replicas, history, expected):
    reason = objection(replicas[0], replicas, history, RecoveryConfig(), 10_000)
    assert expected in reason and bool(reason) == bool(expected)


LEAK = (Prediction("memory:worker", 60, 1, 2, ""),)
DRAIN = RecoveryConfig(mode="drain")


def test_a_leak_in_every_replica_drains_none_and_evicts_one_at_a_time():
    leaking = [replica(name, predictions=LEAK) for name in "abc"]
    assert "every other replica" in objection(leaking[0], leaking, [], DRAIN, 10_000)
    assert "every other replica" in shortage(past("draining"), leaking, DRAIN)
    assert not objection(leaking[0], [*leaking, replica("d")], [], DRAIN, 10_000)
    evict = RecoveryConfig(mode="evict")
    assert not objection(leaking[0], leaking, [], evict, 10_000)
    assert "unavailable_max" in objection(leaking[1], leaking, [replace(past("replacing"), agent="a")], evict, 10_000)


def using_memory(name, *samples):
    """A replica that has reported these pairs of utilization and memory level."""
    baseline = None
    for utilization, level in samples:
        report = InsightsReport(utilization=utilization, histories={"memory": SignalHistory(peak=level)})
        baseline = next_baseline(baseline, report)
    return Replica(name, 1, True, report, baseline=baseline)


@pytest.mark.parametrize("mode", ["drain", "evict"])
@pytest.mark.parametrize(
    ("samples", "is_blocked"),
    [
        pytest.param([(0.3, 0.4)], False, id="room to spare"),
        pytest.param([(0.3, 0.7)], True, id="steady and large"),
        pytest.param([(0.2 + step / 100, 0.4 + step / 60) for step in range(20)], True, id="surge"),
        pytest.param([(0.3, 0.3), (0.31, 0.5), (0.3, 0.7)], False, id="leak under a level load"),
        pytest.param([(0.3, 0.3), (0.3, 0.9)], True, id="leak that leaves no room"),
    ],
)
def test_no_replica_is_removed_whose_share_the_others_lack_the_memory_for(mode, samples, is_blocked):
    replicas = [using_memory(name, *samples) for name in "abc"]
    reason = objection(replicas[0], replicas, [], RecoveryConfig(mode=mode), 10_000)
    assert reason == ("a remaining replica may lack the memory for its share" if is_blocked else "")


def test_a_drained_replica_returns_when_another_runs_short_of_memory():
    assert not shortage(past("draining"), [using_memory("a", (0.3, 0.8))], DRAIN)
    assert "short of memory" in shortage(past("draining"), [using_memory("a", (0.3, 0.97))], DRAIN)


def test_a_drain_in_vain_pauses_drains_but_not_evictions():
    useful = replace(past("done"), drained_until=9_500)
    in_vain = replace(useful, reason="back in service")
    assert not objection(PAIR[0], PAIR, [useful], DRAIN, 10_000)
    assert "in vain" in objection(PAIR[0], PAIR, [in_vain], DRAIN, 10_000)
    assert not objection(PAIR[0], PAIR, [in_vain], DRAIN, 13_000)
    assert not objection(PAIR[0], PAIR, [in_vain], RecoveryConfig(mode="evict"), 10_000)


@pytest.mark.parametrize("samples_per_refresh", [2, 6])
def test_a_leak_is_predicted_from_metrics_that_refresh_slowly(samples_per_refresh):
    values = [RAMP[index - index % samples_per_refresh] for index in range(len(RAMP))]
    (index,) = predictor_alarms(values)
    assert 5 <= (len(values) - index) / 6 <= 15


def test_one_voter_of_a_group_is_away_at_a_time():
    config = RecoveryConfig(mode="evict")
    voter = replica("a")._replace(retirement=RetirementReport(voter_of="g"))
    assert not quorum_objection(voter, [past("draining"), replace(past("done"), voter_of="g")], config)
    assert not quorum_objection(replica("a"), [past("draining")], config)
    assert quorum_objection(voter, [replace(past("draining"), voter_of="g")], config)
    assert quorum_objection(voter._replace(retirement=RetirementReport(voter_of="g", voter_down=True)), [], config)


def test_the_only_voter_may_be_drained_but_not_restarted():
    voter = replica("a")._replace(retirement=RetirementReport(voter_of="g", indispensable=True))
    assert not quorum_objection(voter, [], RecoveryConfig(mode="drain"))
    assert quorum_objection(voter, [], RecoveryConfig(mode="evict"))


THREE = Members(voters=(1, 2, 3), learners=(4,))
GROWING = Members(voters=(1, 2, 3), outgoing=(1,))
SWAPPING = Members(voters=(1, 2, 4), outgoing=(1, 2, 3))


@pytest.mark.parametrize(
    ("me", "known", "applied", "alive", "expected"),
    [
        (1, THREE, THREE, {1, 2, 3}, RetirementReport(voter_of="g")),
        (1, THREE, THREE, {1, 2, 4}, RetirementReport(voter_of="g", voter_down=True)),
        (4, THREE, THREE, {1, 2, 4}, RetirementReport()),
        (1, GROWING, GROWING, {1, 2, 3}, RetirementReport(voter_of="g", indispensable=True)),
        (1, THREE, GROWING, {1, 2, 3}, RetirementReport(voter_of="g", indispensable=True)),
        (2, GROWING, GROWING, {1, 2, 3}, RetirementReport(voter_of="g")),
        (1, SWAPPING, THREE, {1, 2, 4}, RetirementReport(voter_of="g", voter_down=True)),
        (3, SWAPPING, THREE, {1, 2, 3, 4}, RetirementReport(voter_of="g")),
    ],
)
def test_a_voter_counts_both_voter_sets_of_an_unfinished_change(me, known, applied, alive, expected):
    quorum_sets = (known.voters, known.established_voters(applied))
    assert member_report(False, "g", me, quorum_sets, alive) == expected


def test_a_lost_replica_or_more_load_is_a_shortage():
    recovery = replace(past("draining"), load=0.9)
    assert not shortage(recovery, PAIR, RecoveryConfig())
    assert "80% utilization" in shortage(recovery, PAIR[:1], RecoveryConfig())
    assert "80% utilization" in shortage(recovery, [replica(name, 0.9) for name in "ab"], RecoveryConfig())


def test_only_futile_retries_are_a_storm():
    detector = StormDetector()
    counts = [(100, 5, 80), (200, 100, 280), (300, 200, 280), (400, 210, 280)]
    assert [detector.observe(second, *count) for second, count in enumerate(counts)] == [False, True, True, False]
