"""Which predictions deserve action, from an agent's samples to the coordinator's decision."""

import pytest
from msgspec.structs import replace

from agent.fleet.coordinator.anomaly.observations import Failure, InsightsReport
from agent.fleet.coordinator.failure.budget import Recovery, Replica
from agent.fleet.coordinator.failure.evidence import Evidence, missing_evidence
from agent.fleet.insights.predictions import Predictions
from agent.fleet.insights.sampler import Reading
from agent.fleet.insights.status import Signal

KILLED = Evidence(failure=Failure(at=1, limit=100))
LEAK = [20 + index / 3 for index in range(240)]
HEAP = [min(20 + index * 67 / 150, 87) for index in range(300)]
FULL = [99.5] * 100


class Instance:
    def __init__(self, name, values=(), with_cache=False, signal="memory"):
        self.name, self.signal, self.with_cache = name, signal, frozenset([signal] if with_cache else [])
        self.predictions = Predictions(10)
        self.now = 1
        for value in values:
            self.observe(value)

    def observe(self, value, restarted=False):
        self.now += 10
        found = self.predictions.observe(self.now, Reading({self.signal: Signal(value, 100)}, {}, None, restarted, self.with_cache))
        self.history = self.predictions.histories[self.signal]
        self.replica = Replica(self.name, 1, True, InsightsReport(predictions=found, histories=self.predictions.histories))
        return found


def decisions(values, sibling, evidence=None, history=(), **options):
    """The reasons for not acting, of all predictions. An empty one is an action."""
    instance, other = Instance("a", **options), Instance("b", sibling, **options)
    evidence = (evidence or Evidence()).with_level(other.history.settled)
    reasons = set()
    for value in values:
        for prediction in instance.observe(value):
            evidence = evidence.with_level(instance.history.settled)
            reasons.add(missing_evidence(prediction, instance.replica, [instance.replica, other.replica], evidence, history, instance.now))
    assert reasons, "nothing was predicted"
    return reasons


@pytest.mark.parametrize("with_cache", [False, True])
@pytest.mark.parametrize("evidence", [Evidence(), KILLED])
def test_a_heap_that_fills_to_its_siblings_level_is_left_alone(evidence, with_cache):
    assert decisions(HEAP, [87] * 90, evidence, with_cache=with_cache) == {"replicas have settled at 87% of the limit"}


def test_a_cache_somewhat_larger_than_its_siblings_is_left_alone():
    assert "" not in decisions(HEAP, [60] * 90)
    assert "" not in decisions(HEAP, [60] * 90, KILLED)


def test_the_level_of_an_earlier_pod_counts():
    assert "" not in decisions(HEAP, [20], KILLED.with_level(0.87))


@pytest.mark.parametrize("sibling", [[20], HEAP[:149]])
def test_without_a_settled_sibling_or_a_kill_a_leak_is_a_warning(sibling):
    assert "" not in decisions(LEAK, sibling)


def test_replicas_that_fill_together_after_an_idle_start_are_left_alone():
    assert "" not in decisions([20] * 90 + HEAP, [20] * 90 + HEAP[:149])


@pytest.mark.parametrize("values", [FULL, LEAK + FULL])
def test_page_cache_is_left_alone(values):
    assert "" not in decisions(values, [20] * 90, with_cache=True)


def test_a_leak_is_acted_on_after_a_kill_or_beside_a_settled_sibling():
    assert decisions(LEAK, [20], KILLED, with_cache=True) == {""}
    assert decisions(LEAK, [20] * 90) == {""}
    assert "" in decisions(LEAK, [87] * 90, KILLED, with_cache=True)


def test_a_slow_leak_does_not_count_as_settled():
    assert "" in decisions([90 + index / 100 for index in range(950)], [20], KILLED, with_cache=True)


@pytest.mark.parametrize("failure", [Failure(1, limit=50), Failure(1, 100, revision="earlier")])
def test_a_kill_with_a_lower_limit_or_another_revision_is_no_evidence(failure):
    assert "" not in decisions(LEAK, [20], Evidence(failure=failure))


def test_a_false_prediction_stops_action_until_the_next_failure():
    disproved = KILLED.with_false_alarm(2)
    assert "" not in decisions(LEAK, [20] * 90, disproved)
    assert decisions(LEAK, [20] * 90, disproved.with_failure(Failure(3, 100))) == {""}


def test_replacements_are_not_restarted_in_turn_without_a_failure():
    recovery = Recovery(agent="c", instance=2, service="", region="", started_at=1, replicas=2, signal="memory", evidence="", phase="done")
    history = [replace(recovery, restarted_at=1)]
    assert "" not in decisions(LEAK, [20] * 90, history=history)
    assert decisions(LEAK, [20] * 90, KILLED, history) == {""}


def test_an_exhausted_pool_needs_no_other_evidence():
    assert decisions([100] * 10, [100] * 90, signal="pool") == {""}
    assert Instance("a", [100] * 10, signal="pool").history.failure


def test_an_agent_tells_a_false_alarm_from_a_kill():
    healthy, leaking = Instance("a", HEAP).history, Instance("b", LEAK)
    assert healthy.false_alarm_at and (healthy.settled, healthy.failure) == (0.87, None)
    leaking.observe(20, restarted=True)
    assert (leaking.history.failure, leaking.history.false_alarm_at) == (Failure(leaking.now, 100), 0)


def test_a_restart_with_a_full_page_cache_is_no_kill():
    instance = Instance("a", FULL, with_cache=True)
    instance.observe(20, restarted=True)
    assert instance.history.failure is None
