"""Computes the desired replica count for a metric by the Kubernetes HPA algorithm.

Source: "Horizontal Pod Autoscaling", section "Algorithm details", in the Kubernetes documentation; where it leaves a case open, the
behaviour of `replica_calculator.go`. A latency has a rule of its own, as it does not fall in proportion to replicas.
"""

from collections.abc import Mapping
from math import ceil
from statistics import median
from typing import Final

from msgspec import Struct

from agent.core.scaling.policy import LATENCIES, Behavior, Target

ROUNDING: Final = 1e-9
"""0.6 / 0.2 is 2.9999999999999996, and 0.7 / 0.1 is 6.999999999999999: what is a whole number but for this is one."""
CALM: Final = 0.5
"""Below this share of what is promised a latency lets replicas go."""
LATENCY_STEP_MAX: Final = 2.0
"""A latency asks for at most so many times the replicas that there are: what is slow may wait for something that replicas do not mend."""


class Reading(Struct, frozen=True):
    """What one replica said last. metrics: what it measures; what is not in it is missing."""

    ready: bool
    metrics: Mapping[str, float]


class MetricRecommendation(Struct, frozen=True):
    """What one metric asks for. mean: over the replicas that said it. replicas: None where nobody did. exact: before it was made whole and
    small changes were left out; 0 where the metric does not fall in proportion to replicas."""

    metric: str
    target: float
    mean: float | None
    replicas: int | None
    why: str
    exact: float = 0.0


def whole(value: float) -> int:
    """Upwards, with room for what floating point adds."""
    return ceil(value - ROUNDING * max(1.0, value))


def want(target: Target, current: int, readings: tuple[Reading, ...], behavior: Behavior, each: float = 1.0) -> MetricRecommendation:
    """current: replicas that there should be; those of them that have said nothing at all are starting. each: how many of them one that
    reports is worth, as larger ones are counted by what they carry."""
    name = target.metric
    values = [reading.metrics[name] for reading in readings if reading.ready and name in reading.metrics]
    ready, known = each * sum(reading.ready for reading in readings), each * len(values)
    if name in LATENCIES and ready:
        return latency(target, current, median(values) if values else 0.0, behavior)
    if not values:
        return MetricRecommendation(name, target.value, None, None, f"{name}: no ready replica reports it")
    mean = sum(values) / len(values)
    replicas, why = _in_proportion(mean / target.value, known, ready - known, current, max(round(current - ready, 6), 0), behavior)
    told = f"{name}: {mean:.3g} on average, target {target.value:g}: {why}"
    return MetricRecommendation(name, target.value, mean, replicas, told, mean / target.value * ready)


def _in_proportion(ratio: float, known: float, missing: float, current: int, starting: float, behavior: Behavior) -> tuple[int, str]:
    """ratio: the mean of those known to the target. missing: ready replicas without the metric; starting: those not ready."""
    up = ratio > 1
    if not missing and not (starting and up):
        return (current, "within the tolerance") if tolerated(ratio, behavior) else (whole(ratio * known), f"{known:g} × {ratio:.2f}")
    # Missing metrics dampen: they count as at the target on the way down, as nothing on the way up; so does who is not ready yet.
    if up:
        counted, settled = known + missing + starting, ratio * known / (known + missing + starting)
    else:
        counted, settled = known + missing, (ratio * known + missing) / (known + missing)
    silent = f"{missing:g} silent, {starting:g} starting"
    if tolerated(settled, behavior) or up != (settled > 1):
        return current, f"no change with {silent}"
    wanted = whole(settled * counted)
    if (wanted < current) if up else (wanted > current):
        return current, f"no change with {silent}"
    return wanted, f"{counted:g} × {settled:.2f}, with {silent}"


def tolerated(ratio: float, behavior: Behavior) -> bool:
    """Too near to the target to change anything."""
    allowed = behavior.scale_up.tolerance if ratio > 1 else behavior.scale_down.tolerance
    return abs(ratio - 1) <= allowed + ROUNDING


def latency(target: Target, current: int, usual: float, behavior: Behavior) -> MetricRecommendation:
    """usual: the median of the replicas, as more of them do not help a single slow one; 0 where none had requests enough to say it.

    Above what is promised: in proportion, at most twice as many. Far below it: one in ten may go, at least one. Between: as it is."""
    ratio = usual / target.value
    if ratio > 1 and not tolerated(ratio, behavior):
        replicas, why = whole(min(ratio, LATENCY_STEP_MAX) * max(current, 1)), "more replicas"
    elif ratio < CALM:
        replicas, why = max(current - max(current // 10, 1), 0), "can scale down"
    else:
        replicas, why = current, "no change"
    return MetricRecommendation(
        target.metric, target.value, usual, replicas, f"{target.metric}: {usual:.3g} s, objective {target.value:g} s: {why}"
    )
