"""Measures availability, latency, hit rate and lag, and compares them with their targets."""

from collections.abc import Collection, Mapping
from math import inf
from typing import Final, NamedTuple

from agent.fleet.control.core.health import PerformanceTargets, ServiceObjective
from agent.fleet.coordinator.console.overview import Reading
from agent.fleet.coordinator.console.traffic import Counts
from agent.fleet.coordinator.record import AgentRecord, live_reports

Values = dict[str, float | None]
"""By the keys of `INDICATORS`."""


class Indicator(NamedTuple):
    """A measurement. A percentage must reach its target, and a time must not exceed it."""

    title: str
    unit: str
    setting: str
    default: float | None = None


INDICATORS: Final = {
    "availability": Indicator("availability", "%", "min_availability", 99.9),
    "latency_ms": Indicator("p99 latency", "ms", "max_latency_ms"),
    "cache_hit_rate": Indicator("cache hit rate", "%", "target_cache_hit_rate"),
    "replication_lag_ms": Indicator("replication lag", "ms", "max_replication_lag_ms", 500.0),
    "consensus_latency_ms": Indicator("consensus latency", "ms", "max_consensus_latency_ms"),
}


def targets_in_effect(configured: PerformanceTargets, agents: Collection[AgentRecord]) -> Values:
    """Return the operator's targets, and for the rest the strictest declaration or default."""
    declared = {report.targets for report in live_reports(agents).values() if report.targets is not None}
    targets: Values = {}
    for name, indicator in INDICATORS.items():
        targets[name] = getattr(configured, indicator.setting)
        if targets[name] is None:
            candidates = [indicator.default, *(getattr(one, indicator.setting) for one in declared)]
            strictest = max if indicator.unit == "%" else min
            targets[name] = strictest((one for one in candidates if one is not None), default=None)
    return targets


def allowed_to_be_slower(objectives: Mapping[str, ServiceObjective], target_ms: float | None) -> set[str]:
    """Return the services, such as a model, whose own objective exempts them from the fleet's p99."""
    if target_ms is None:
        return set()
    return {name for name, own in objectives.items() if own.latency and 1000 * own.latency > target_ms}


def slowest_service(counts: Counts, exempt: Collection[str]) -> str:
    judged = (name for name in counts.services if name not in exempt)
    return max(judged, key=lambda name: counts.quantile_ms("latency", 0.99, name) or 0.0, default="")


def measure(counts: Counts, lags_ms: Collection[float], slowest: str) -> Values:
    return {
        "availability": _percent_good(counts.total("errors"), counts.total("requests")),
        "latency_ms": counts.quantile_ms("latency", 0.99, slowest),
        "cache_hit_rate": _percent_good(counts.total("misses"), counts.total("lookups")),
        "replication_lag_ms": max(lags_ms, default=None),
        "consensus_latency_ms": counts.quantile_ms("commands", 0.99),
    }


def service_readings(counts: Counts, service: str, objective: ServiceObjective) -> dict[str, Reading]:
    percentile = objective.latency_percentile
    latency = INDICATORS["latency_ms"]._replace(title=f"p{percentile:g} latency")
    latency_ms = counts.quantile_ms("latency", percentile / 100, service)
    target_ms = None if objective.latency is None else round(1000 * objective.latency, 3)
    availability = _percent_good(counts.total("errors", service), counts.total("requests", service))
    return {
        "availability": compare(INDICATORS["availability"], availability, objective.availability),
        "latency_ms": compare(latency, latency_ms, target_ms),
    }


def compare(indicator: Indicator, value: float | None, target: float | None) -> Reading:
    is_minimum = indicator.unit == "%"
    met = None
    if value is not None and target is not None:
        met = value >= target if is_minimum else value <= target
    sign = "≥" if is_minimum else "≤"
    return {
        "title": indicator.title,
        "service": "",
        "value": finite(value),
        "overflow": value == inf,
        "text": _format(value, indicator.unit),
        "target": target,
        "target_text": "none" if target is None else f"{sign} {target:g} {indicator.unit}",
        "met": met,
        "history": [],
    }


def finite(value: float | None) -> float | None:
    """Replace infinity, which JSON lacks, with None."""
    return None if value == inf else value


def _format(value: float | None, unit: str) -> str:
    if value is None:
        return "no data"
    if value == inf:
        return "off the scale"
    if value >= 10_000:
        return f"{value / 1000:.0f} s"
    shows_nines = unit == "%" and value > 99
    decimals = 3 if shows_nines or value < 1 else 1
    return f"{round(value, decimals):g} {unit}"


def _percent_good(bad: int, total: int) -> float | None:
    return round(100 * max(total - bad, 0) / total, 9) if total else None
