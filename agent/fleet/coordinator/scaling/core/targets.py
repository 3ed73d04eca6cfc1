"""Computes the desired replica count for a metric by the Kubernetes HPA algorithm.

Source: "Horizontal Pod Autoscaling", section "Algorithm details", in the Kubernetes documentation; where it leaves a case open, the
behaviour of `replica_calculator.go`. A latency has a rule of its own, as it does not fall in proportion to replicas.
"""

from collections.abc import Mapping
from math import ceil, floor
from statistics import fmean, median
from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from agent.core.text import plural
from agent.fleet.coordinator.scaling.core.policy import LATENCIES, Behavior, Target

ROUNDING: Final = 1e-9
"""Tolerance for floating-point error: 0.6 / 0.2 is 2.9999999999999996, and should count as 3."""
CALM: Final = 0.5
"""A latency below this fraction of its objective allows a scale-down."""
UTILIZATIONS: Final = ("cpu", "memory")
"""A replica that does not report one of these counts as fully used when scaling down. For other metrics it counts as on target."""
WHOLE_PERCENT_FROM: Final = 0.1
"""A whole percentage is too coarse for a lower target."""
LATENCY_STEP_MAX: Final = 2.0
"""Maximum scale-up factor for a latency target, since the cause may be a dependency that more replicas cannot fix."""


class Reading(Struct, frozen=True):
    """One replica's latest report. Metrics absent from `metrics` count as missing."""

    ready: bool
    """False while it is starting."""
    metrics: Mapping[str, float]
    is_failing: bool = False
    """It fails requests or health checks, so low values do not show spare capacity."""
    is_cpu_from_start_up: bool = False
    """It is ready, but its CPU sample covers some of its start-up."""
    is_pending: bool = False
    """Its containers have not started."""
    sees_requests: bool = True
    """Its agent measures its requests, so that no latency means no request."""

    def is_ready_for(self, metric: str) -> bool:
        return self.ready and not (metric == "cpu" and self.is_cpu_from_start_up)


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
    serving = [reading for reading in readings if reading.is_ready_for(name)]
    reporting = [reading for reading in serving if name in reading.metrics]
    values = [reading.metrics[name] for reading in reporting]
    if name in LATENCIES and (values or any(reading.sees_requests for reading in serving)):
        return _median_latency(target, current, serving, behavior)
    if not values:
        return MetricRecommendation(name, target.value, None, None, f"{name}: no ready replica reports it")
    ready, known = each * len(serving), each * len(values)
    mean = fmean(values)
    ratio, note = mean / target.value, ""
    if ratio < 1 and (failing := sum(reading.is_failing for reading in reporting)):
        ratio = min(fmean(_at_least_on_target(reading, target) for reading in reporting) / target.value, 1.0)
        note = f", counting {plural(failing, 'failing replica')} as on target"
    # The HPA asks whether a running pod is ready only once it has a sample.
    running = [reading for reading in readings if not reading.ready and not reading.is_pending]
    unsampled = each * sum(name not in reading.metrics for reading in running) if name in UTILIZATIONS else 0
    starting = max(round(current - ready, 6), each * (len(readings) - len(serving))) - unsampled
    replicas, reason = _in_proportion(ratio, _Counts(known, ready - known + unsampled, starting), target, current, behavior)
    explanation = f"{name}: {mean:.3g} on average, target {target.value:g}: {reason}{note}"
    return MetricRecommendation(name, target.value, mean, replicas, explanation, mean / target.value * known)


def _at_least_on_target(reading: Reading, target: Target) -> float:
    value = reading.metrics.get(target.metric, 0.0)
    return max(value, target.value) if reading.is_failing else value


def _median_latency(target: Target, current: int, serving: list[Reading], behavior: Behavior) -> MetricRecommendation:
    """Apply the latency rule. A replica that fails fast, or answers nothing, has not met the target."""
    measured = [reading.metrics[target.metric] for reading in serving if target.metric in reading.metrics]
    found = latency(target, current, median(measured) if measured else 0.0, behavior)
    judged = [_at_least_on_target(reading, target) for reading in serving if reading.is_failing or target.metric in reading.metrics]
    if found.replicas is not None and found.replicas < current and judged and median(judged) >= CALM * target.value:
        return replace(found, replicas=current, why=f"{target.metric}: no scale-down with failing replicas")
    return found


class _Counts(NamedTuple):
    """Replicas: ready ones with the metric, silent ones, and starting ones."""

    known: float
    missing: float
    starting: float


def _in_proportion(ratio: float, counts: _Counts, target: Target, current: int, behavior: Behavior) -> tuple[int, str]:
    """Apply the HPA formula. `ratio` is mean / target."""
    known, missing, starting = counts
    up = ratio > 1
    if not missing and not (starting and up):
        if tolerated(_as_the_hpa_reads(ratio, target), behavior):
            return current, "within the tolerance"
        return round_up(ratio * known), f"{known:g} × {ratio:.2f}"
    # Dampen the change. Scaling up, silent and starting replicas count as 0.
    if up:
        counted, settled = known + missing + starting, ratio * known / (known + missing + starting)
    else:
        assumed = max(1 / target.value, 1.0) if target.metric in UTILIZATIONS else 1.0
        counted, settled = known + missing, (ratio * known + assumed * missing) / (known + missing)
    silent = f"{missing:g} silent, {starting:g} starting"
    if tolerated(_as_the_hpa_reads(settled, target), behavior) or up != (settled > 1):
        return current, f"no change with {silent}"
    wanted = round_up(settled * counted)
    if (wanted < current) if up else (wanted > current):
        return current, f"no change with {silent}"
    return wanted, f"{counted:g} × {settled:.2f}, with {silent}"


def _as_the_hpa_reads(ratio: float, target: Target) -> float:
    """The HPA rounds a utilization down to a whole percentage, which decides cases at the edge of the tolerance."""
    if target.metric not in UTILIZATIONS or target.value < WHOLE_PERCENT_FROM:
        return ratio
    return floor(100 * ratio * target.value + ROUNDING) / 100 / target.value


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
