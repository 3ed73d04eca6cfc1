"""The scaling rules match the examples in the Kubernetes documentation ("Horizontal Pod Autoscaling")."""

import pytest

from agent.fleet.coordinator.scaling.core.engine import Stabilizer
from agent.fleet.coordinator.scaling.core.policy import HPA_BEHAVIOR, Behavior, Rules, Step, Target
from agent.fleet.coordinator.scaling.core.targets import Reading, want


def cpu(*values: float | None, ready: bool = True) -> tuple[Reading, ...]:
    return tuple(Reading(ready, {} if value is None else {"cpu": value}) for value in values)


CASES = {
    # "if the current metric value is 200m, and the desired value is 100m, the number of replicas will be doubled, since 200.0 ÷ 100.0 =
    # 2.0"
    "twice the target doubles": (0.1, 1, cpu(0.2), 2),
    # "if the current value is instead 50m, you'll halve the number of replicas, since 50.0 ÷ 100.0 = 0.5"
    "half the target halves": (0.1, 4, cpu(0.05, 0.05, 0.05, 0.05), 2),
    # "skips any scaling action if the ratio is sufficiently close to 1.0 (within a configurable tolerance, 0.1 by default)"
    "within the tolerance": (0.5, 4, cpu(0.55, 0.55, 0.55, 0.55), 4),
    "within it in whole percentages": (0.5, 20, cpu(*[0.555] * 20), 20),
    "over the tolerance": (0.5, 4, cpu(0.56, 0.56, 0.56, 0.56), 5),
    # "assuming those pods were consuming 100% of the desired value in case of a scale down, and 0% in case of a scale up"
    # For a utilization, the controller assumes 100% of the pod's capacity instead.
    "a missing metric dampens a scale down": (0.5, 4, cpu(0.1, 0.1, 0.1, None), 3),
    "a missing metric dampens a scale up": (0.5, 4, cpu(1.0, 1.0, 1.0, None), 6),
    "and never turns it round": (0.5, 4, cpu(0.6, None, None, None), 4),
    # "if any not-yet-ready pods were present, … further dampening the magnitude of a scale up"
    "who starts dampens a scale up": (0.5, 4, cpu(1.0, 1.0) + cpu(None, None, ready=False), 4),
    "who starts says nothing of a scale down": (0.5, 4, cpu(0.25, 0.25) + cpu(0.9, 0.9, ready=False), 1),
    "a starting pod without a sample dampens a scale down": (0.5, 3, cpu(0.1, 0.1) + cpu(None, ready=False), 3),
    "a pending one does not": (0.5, 3, (*cpu(0.1, 0.1), Reading(False, {}, is_pending=True)), 1),
    "a surge pod dampens a scale up": (0.5, 3, (*cpu(0.7, 0.7, 0.7), Reading(False, {}, is_pending=True)), 3),
    "who has never reported is starting": (0.5, 8, cpu(1.5, 1.5), 8),
    "floating point adds no replica": (0.1, 7, cpu(*[0.3] * 7), 21),
}


@pytest.mark.parametrize("case", CASES)
def test_recommendation_matches_the_hpa(case: str) -> None:
    target, current, readings, expected = CASES[case]
    assert want(Target(metric="cpu", value=target), current, readings, HPA_BEHAVIOR).replicas == expected


def test_no_reports_give_no_recommendation() -> None:
    assert want(Target(metric="cpu", value=0.5), 2, cpu(None, None), HPA_BEHAVIOR).replicas is None


@pytest.mark.parametrize(
    ("p99_s", "expected"), [(0.6, 12), (5.0, 20), (0.52, 10), (0.4, 10), (0.2, 9), (None, 9)], ids=lambda value: str(value)
)
def test_latency_target_is_not_proportional(p99_s: float | None, expected: int) -> None:
    readings = (Reading(True, {} if p99_s is None else {"p99_s": p99_s}),) * 10
    assert want(Target(metric="p99_s", value=0.5), 10, readings, HPA_BEHAVIOR).replicas == expected


def drive(behavior: Behavior, start: int, wanted: list[int], every_s: float = 15.0) -> list[int]:
    pace, current, found = Stabilizer(), start, []
    for place, count in enumerate(wanted):
        now = place * every_s
        after = pace.limited(now, current, pace.steady(now, current, count, behavior), behavior)
        pace.changed(now, after - current)
        current = after
        found.append(after)
    return found


def test_default_scale_up_doubles_or_adds_four_each_15_s() -> None:
    assert drive(HPA_BEHAVIOR, 1, [100] * 7) == [5, 10, 20, 40, 80, 100, 100]


def test_default_scale_down_waits_for_the_largest_of_five_minutes() -> None:
    found = drive(HPA_BEHAVIOR, 10, [10] + [2] * 30)
    assert found.index(2) * 15 > 300 and set(found) == {10, 2}


def test_policies_of_the_documentation() -> None:
    """ "The first policy (Pods) allows at most 4 replicas to be scaled down in one minute. The second (Percent) at most 10 % of the
    current": from 80 replicas 8 a minute, 72 to 64 and so on, and below 40 at most 4."""
    rules = Rules(policies=(Step(type="Pods", value=4, period=60), Step(type="Percent", value=10, period=60)))
    behavior = Behavior(scale_down=rules)
    assert drive(behavior, 80, [10] * 4, 60) == [72, 64, 57, 51]
    assert drive(behavior, 40, [10] * 3, 60) == [36, 32, 28]
    least = Behavior(scale_down=Rules(policies=rules.policies, select_policy="Min"))
    assert drive(least, 80, [10] * 3, 60) == [76, 72, 68]
    assert drive(Behavior(scale_down=Rules(select_policy="Disabled")), 80, [10] * 3, 60) == [80, 80, 80]
