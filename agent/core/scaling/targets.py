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
"""Tolerance for floating-point error: 0.6 / 0.2 is 2.9999999999999996, and should count as 3."""
CALM: Final = 0.5
"""A latency below this fraction of its objective allows a scale-down."""
LATENCY_STEP_MAX: Final = 2.0
"""Maximum scale-up factor for a latency target, since the cause may be a dependency that more replicas cannot fix."""


class Reading(Struct, frozen=True):
    """One replica's latest report. Metrics absent from `metrics` count as missing."""

    ready: bool
    metrics: Mapping[str, float]


class MetricRecommendation(Struct, frozen=True):
    """One metric's recommendation.

    `mean` covers the replicas that reported it, and `replicas` is None if none did. `exact` is the count before rounding and tolerance, or
    0 if the metric is not proportional to replicas.
    """

    metric: str
    target: float
    mean: float | None
    replicas: int | None
    why: str
    exact: float = 0.0


def round_up(value: float) -> int:
    """Round up, ignoring floating-point error."""
    return ceil(value - ROUNDING * max(1.0, value))


def want(target: Target, current: int, readings: tuple[Reading, ...], behavior: Behavior, each: float = 1.0) -> MetricRecommendation:
    """Compute one metric's recommendation.

    `current` is the desired count; replicas without a ready reading count as starting. `each` is the mean capacity of a reporting replica.
    """
    name = target.metric
    values = [reading.metrics[name] for reading in readings if reading.ready and name in reading.metrics]
    ready, known = each * sum(reading.ready for reading in readings), each * len(values)
    if name in LATENCIES and ready:
        return latency(target, current, median(values) if values else 0.0, behavior)
    if not values:
        return MetricRecommendation(name, target.value, None, None, f"{name}: no ready replica reports it")
    mean = sum(values) / len(values)
    replicas, reason = _in_proportion(mean / target.value, known, ready - known, current, max(round(current - ready, 6), 0), behavior)
    explanation = f"{name}: {mean:.3g} on average, target {target.value:g}: {reason}"
    return MetricRecommendation(name, target.value, mean, replicas, explanation, mean / target.value * ready)


def _in_proportion(ratio: float, known: float, missing: float, current: int, starting: float, behavior: Behavior) -> tuple[int, str]:
    """Apply the HPA formula. `ratio` is mean / target, `missing` counts ready replicas without the metric, `starting` unready ones."""
    up = ratio > 1
    if not missing and not (starting and up):
        return (current, "within the tolerance") if tolerated(ratio, behavior) else (round_up(ratio * known), f"{known:g} × {ratio:.2f}")
    # Dampen the change: missing metrics count as on target when scaling down. Scaling up, they and unready replicas count as 0.
    if up:
        counted, settled = known + missing + starting, ratio * known / (known + missing + starting)
    else:
        counted, settled = known + missing, (ratio * known + missing) / (known + missing)
    silent = f"{missing:g} silent, {starting:g} starting"
    if tolerated(settled, behavior) or up != (settled > 1):
        return current, f"no change with {silent}"
    wanted = round_up(settled * counted)
    if (wanted < current) if up else (wanted > current):
        return current, f"no change with {silent}"
    return wanted, f"{counted:g} × {settled:.2f}, with {silent}"


def tolerated(ratio: float, behavior: Behavior) -> bool:
    """Whether the ratio is within the tolerance."""
    allowed = behavior.scale_up.tolerance if ratio > 1 else behavior.scale_down.tolerance
    return abs(ratio - 1) <= allowed + ROUNDING


def latency(target: Target, current: int, usual: float, behavior: Behavior) -> MetricRecommendation:
    """Compute the recommendation for a latency target.

    `usual` is the median over replicas, since scaling cannot help a single slow one, or 0 without data. Above the objective, scale up
    proportionally, at most doubling. Far below it, remove a tenth of the replicas, at least one. Otherwise hold.
    """
    ratio = usual / target.value
    if ratio > 1 and not tolerated(ratio, behavior):
        replicas, reason = round_up(min(ratio, LATENCY_STEP_MAX) * max(current, 1)), "more replicas"
    elif ratio < CALM:
        replicas, reason = max(current - max(current // 10, 1), 0), "can scale down"
    else:
        replicas, reason = current, "no change"
    return MetricRecommendation(
        target.metric, target.value, usual, replicas, f"{target.metric}: {usual:.3g} s, objective {target.value:g} s: {reason}"
    )
