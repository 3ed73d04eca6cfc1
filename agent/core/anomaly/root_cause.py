"""Ranks the services that may have caused a symptom.

Delay and errors propagate from callee to caller. The likely cause is a service whose degradation is significant, is large enough to
account for the symptom once weighted by traffic, and is not itself accounted for by one of its dependencies.
"""

import re
from bisect import bisect_left
from collections.abc import Iterable, Mapping
from math import sqrt
from statistics import fmean, median
from typing import Final, NamedTuple

from msgspec import Struct

from agent.core.timeseries.reader import Points, sampling_interval

WINDOW_S: Final = 900.0
TRAFFIC: Final = "requests"
Metrics = Mapping[tuple[str, str], Points]
"""Series by (service, metric)."""


class Cause(Struct, frozen=True):
    service: str
    score: float
    """From 0 to 1. It orders causes and is not a probability."""
    evidence: str


class Graph:
    """Who calls whom. Cycles are allowed."""

    def __init__(self, edges: Iterable[tuple[str, str]]) -> None:
        self._callees: dict[str, list[str]] = {}
        self._reached: dict[str, set[str]] = {}
        for caller, callee in edges:
            self._callees.setdefault(caller, []).append(callee)

    def dependencies(self, service: str) -> set[str]:
        """Everything that a service calls, directly or not."""
        if service not in self._reached:
            seen, pending = {service}, [service]
            while pending:
                fresh = set(self._callees.get(pending.pop(), ())) - seen
                seen |= fresh
                pending += fresh
            self._reached[service] = seen - {service}
        return self._reached[service]

    def related(self, one: str, other: str) -> bool:
        return one == other or one in self.dependencies(other) or other in self.dependencies(one)


class _Shift(NamedTuple):
    before: float
    during: float
    impact: float
    significance: float


class _Symptom:
    """When and in which direction the affected service degraded. Other services are measured at the same times."""

    def __init__(self, points: Points, baseline: Points, metric: str, at: float) -> None:
        self.step = sampling_interval(time for time, _ in points) or WINDOW_S
        usual = median(value for _, value in baseline or points[:1])
        during = [(time, value - usual) for time, value in points if at - self.step < time <= at + max(WINDOW_S, 3 * self.step)]
        if not during:
            raise ValueError("the service has no data at that time")
        if re.search("latency|duration|error|fail|unavail", metric, re.IGNORECASE):
            self.sign = 1
        elif re.search("availab|success", metric, re.IGNORECASE):
            self.sign = -1
        else:
            self.sign = 1 if sum(change for _, change in during) >= 0 else -1
        peak = max(self.sign * change for _, change in during)
        self.weights = {time: 0.3 + (max(self.sign * change, 0) / peak if peak > 0 else 0) for time, change in during}
        self.calm = [time for time, value in points if time <= at - self.step and self.sign * (value - usual) <= max(peak / 2, 0)][-30:]

    def _at(self, points: Points, time: float) -> float | None:
        index = bisect_left(points, (time - self.step / 2,))
        return points[index][1] if index < len(points) and points[index][0] <= time + self.step / 2 else None

    def shift(self, points: Points, baseline: Points, traffic: Points, usual_traffic: float) -> _Shift | None:
        calm = [value for time in self.calm if (value := self._at(points, time)) is not None]
        history = [value for _, value in baseline] or calm
        during = {time: value for time in self.weights if (value := self._at(points, time)) is not None}
        if not history or not during:
            return None
        usual = median(history)
        before = self.sign * max(self.sign * usual, self.sign * median(calm or history))  # discounts drift since the baseline
        noise = sorted(abs(value - usual) for value in history)[int(0.8 * len(history))] + 1e-4 * abs(usual)
        total = sum(self.weights.values())
        excess = {time: self.sign * (value - before) * self.weights[time] / total for time, value in during.items()}
        impact = sum(part * ((self._at(traffic, time) or 0.0) if traffic else usual_traffic) for time, part in excess.items())
        size = sum(excess.values())
        return _Shift(before, fmean(during.values()), max(impact, 0.0), size / (size + 2 * noise) if size > 0 else 0.0)


def rank_causes(incident: Metrics, baseline: Metrics, graph: Graph, service: str, metric: str, at: float) -> list[Cause]:
    """The most likely cause first. Raises ValueError if the service has no data at that time."""
    symptom = _Symptom(incident[service, metric], baseline.get((service, metric), []), metric, at)
    traffic = {name: points for (name, kind), points in incident.items() if kind == TRAFFIC != metric}
    usual_traffic = median([value for points in traffic.values() for _, value in points] or [1.0])
    shifts = {
        name: shift
        for (name, kind), points in incident.items()
        if kind == metric and (shift := symptom.shift(points, baseline.get((name, kind), []), traffic.get(name, []), usual_traffic))
    }
    reachable = graph.dependencies(service) | {service}
    largest = max((shift.impact * shift.significance for name, shift in shifts.items() if name in reachable), default=0.0) or 1.0
    causes = []
    for name, shift in shifts.items():
        score = shift.significance * sqrt(min(shift.impact / largest, 1.0))
        evidence = f"{metric} went from {shift.before:.4g} to {shift.during:.4g}"
        below = [other for other in graph.dependencies(name) if other in shifts and name not in graph.dependencies(other)]
        inherited, source = max(((shifts[other].impact * shifts[other].significance, other) for other in below), default=(0.0, ""))
        if score > 0:
            explained = min(inherited / (shift.impact * shift.significance), 1.0)
            score *= 1 - 0.8 * min(explained / 0.8, 1.0)
            evidence += f"; {source} accounts for {explained:.0%} of that" if explained >= 0.2 else "; no dependency accounts for that"
        if name not in reachable:
            score *= 0.1
            evidence += f"; {service} does not depend on it"
        causes.append(Cause(name, round(score, 4), evidence))
    return sorted(causes, key=lambda cause: (-cause.score, cause.service))
