"""Estimates whether the remaining replicas have the memory to take over another's traffic.

A replica's memory is taken to grow in proportion to its traffic, which overestimates the need. The exception is what it has gained
while its load was level: more requests cannot be the cause of that, so it is a leak or a cache.
"""

from typing import Final, NamedTuple

from agent.fleet.coordinator.anomaly.observations import InsightsReport
from agent.fleet.coordinator.failure.tracker import is_memory

FULL: Final = 0.95
"""No replica is taken beyond this share of its memory limit."""
LOAD_RISE: Final = 1.1
"""A load has risen once it is this many times its lowest earlier value."""


class Baseline(NamedTuple):
    """A replica when its load last rose."""

    utilization: float
    levels: dict[str, float]
    """By memory signal, as shares of the limits."""


def levels_of(report: InsightsReport) -> dict[str, float]:
    return {signal: history.peak for signal, history in report.histories.items() if is_memory(signal)}


def next_baseline(baseline: Baseline | None, report: InsightsReport) -> Baseline | None:
    """Call with each of a replica's reports."""
    utilization = report.utilization
    if utilization is None:
        return None
    if baseline is None or utilization > LOAD_RISE * baseline.utilization:
        return Baseline(utilization, levels_of(report))
    return baseline._replace(utilization=min(utilization, baseline.utilization))


def level_with_more_traffic(report: InsightsReport, baseline: Baseline | None, added_share: float) -> float:
    """The fullest memory signal's share of its limit, if the replica's traffic grew by `added_share` of itself. 0 if it reports none."""
    earlier = baseline.levels if baseline is not None else {}
    expected = [0.0]
    for signal, level in levels_of(report).items():
        settled = report.histories[signal].settled or 0.0
        for_traffic = min(level, max(earlier.get(signal, level), settled))
        expected.append(level + added_share * for_traffic)
    return max(expected)
