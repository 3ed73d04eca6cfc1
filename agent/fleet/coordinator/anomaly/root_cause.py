"""Ranks the services that may have caused a symptom.

Delay and errors propagate from callee to caller. The likely cause is a service whose degradation is significant, is large enough to
account for the symptom once weighted by traffic, is shared by its callers, and is not accounted for by one of its dependencies.
"""

import re
from bisect import bisect_left
from collections.abc import Iterable, Mapping
from contextlib import suppress
from heapq import nlargest
from math import sqrt
from statistics import fmean, median
from typing import Final, Literal, NamedTuple

from msgspec import Struct

from agent.fleet.coordinator.timeseries.points import Points, sampling_interval

WINDOW_S: Final = 900.0
SUSPECTS_MAX: Final = 300
"""Only this many of the most degraded services are compared in pairs. The others score 0."""
TRAFFIC: Final = "requests"
_TRAFFIC_NAME: Final = re.compile(
    r"(http|grpc|num|total)?(requests?|reqs?|calls?|hits|invocations|rps|qps|rpm|throughput|traffic)(count|total|sum|rate|(per)?(s|sec|second|min|minute))?"
)
_STATISTIC: Final = re.compile(r"p\d+|median|max")
Metrics = Mapping[tuple[str, str], Points]
"""Series by (service, metric)."""


class Cause(Struct, frozen=True):
    service: str
    score: float
    """From 0 to 1. It orders causes and is not a probability."""
    evidence: str
    kind: str = "service"
    """`service`; `link` if the delay arises between the service and its callers; or `shared` for a host or other common resource."""


class Graph:
    """The call graph. Cycles are allowed."""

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
    impacts: dict[float, float]
    """The parts of `impact`, for the times that have data."""

    def explained_by(self, dependency: _Shift) -> float:
        """The share of this shift that a dependency accounts for, at the times when both have data."""
        shared = self.impacts.keys() & dependency.impacts.keys()
        own, inherited = (sum(each.impacts[time] for time in shared) for each in (self, dependency))
        if own < self.impact / 4:
            own, inherited = self.impact, dependency.impact
        return min(max(inherited, 0.0) * dependency.significance / (own * self.significance), 1.0)


class _Symptom:
    """When and in which direction the affected service degraded. Other services are measured at the same times."""

    def __init__(self, points: Points, baseline: Points, metric: str, at: float) -> None:
        self.step = sampling_interval(time for time, _ in points) or WINDOW_S
        usual = median(value for _, value in baseline or points[:1])
        during = [(time, value) for time, value in points if at - self.step < time <= at + max(WINDOW_S, 3 * self.step)]
        if not during:
            raise ValueError("the service has no data at that time")
        if re.search("latency|duration|error|fail|unavail", metric, re.IGNORECASE):
            self.sign = 1
        elif re.search("availab|success", metric, re.IGNORECASE):
            self.sign = -1
        else:
            self.sign = 1 if fmean(value for _, value in during) >= usual else -1
        if earlier := sorted([self.sign * value for time, value in points if time <= at - self.step][-30:]):
            usual = self.sign * earlier[len(earlier) // 4]  # the baseline may come from another level of load
        changes = {time: max(self.sign * (value - usual), 0.0) for time, value in during}
        peak = max(changes.values())
        self.weights = {time: 0.3 + (change / peak if peak else 0.0) for time, change in changes.items()}
        self.calm = [time for time, value in points if time <= at - self.step and self.sign * (value - usual) <= peak / 2][-30:]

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
        noise = sorted(abs(value - usual) for value in history)[int(0.8 * len(history))] + 1e-4 * abs(usual)
        drift = self.sign * (median(calm or history) - usual)
        before = usual + self.sign * (drift if drift > 0 else min(drift + 2 * noise, 0.0))
        requests = {time: self._at(traffic, time) for time in self.weights}
        # A time with neither a value nor requests was idle. One with requests alone is a gap in the data.
        excess = {
            time: self.sign * (during.get(time, before) - before) * weight
            for time, weight in self.weights.items()
            if time in during or not requests[time]
        }
        impacts = {time: part * (usual_traffic if (count := requests[time]) is None else count) for time, part in excess.items()}
        total = sum(self.weights[time] for time in excess)
        size, impact = sum(excess.values()) / total, max(sum(impacts.values()), 0.0) / total
        return _Shift(before, fmean(during.values()), impact, size / (size + 2 * noise) if size > 0 else 0.0, impacts)


def _normalized(metric: str) -> str:
    return re.sub(r"[\W_]", "", metric.lower())


def traffic_metric(metrics: Metrics) -> str:
    """The name of the metric that counts requests, or an empty string."""
    return min((name for name in sorted({name for _, name in metrics}) if _TRAFFIC_NAME.fullmatch(_normalized(name))), key=len, default="")


def _mean_of(metric: str, names: list[str]) -> str:
    """The mean that belongs to a percentile, if there is one. Means add up along a call chain, and percentiles do not."""
    stem, found = _STATISTIC.subn("", _normalized(metric))
    return next((name for name in names if found and re.sub("mean|average|avg", "", _normalized(name)) == stem), metric)


def _shifts(incident: Metrics, baseline: Metrics, service: str, metric: str, at: float) -> dict[str, _Shift]:
    symptom = _Symptom(incident[service, metric], baseline.get((service, metric), []), metric, at)
    both = {**baseline, **incident}
    counter = traffic_metric(both)
    traffic = {name: points for (name, kind), points in both.items() if kind == counter != metric and points}
    rates = {name: median(value for _, value in points) for name, points in traffic.items()}
    default_rate = median(rates.values() or [1.0])
    return {
        name: shift
        for (name, kind), points in incident.items()
        if kind == metric
        and (shift := symptom.shift(points, baseline.get((name, kind), []), traffic.get(name, []), rates.get(name, default_rate)))
    }


type Unit = Literal["seconds", "ratio", "unknown"]


def _with_unit(value: float, unit: Unit) -> str:
    if unit == "seconds":
        return f"{1000 * value:,.1f} ms"
    return f"{100 * value:.3g} %" if unit == "ratio" else f"{value:.4g}"


def rank_causes(
    incident: Metrics, baseline: Metrics, graph: Graph, service: str, metric: str, at: float, *, unit: Unit = "unknown"
) -> list[Cause]:
    """The most likely cause first. Raises ValueError if the service has no data at that time."""
    shifts = _shifts(incident, baseline, service, metric, at)
    if (mean := _mean_of(metric, [kind for name, kind in incident if name == service])) != metric:
        with suppress(ValueError):
            if len(by_mean := _shifts(incident, baseline, service, mean, at)) >= len(shifts):
                metric, shifts = mean, by_mean
    reachable = graph.dependencies(service) | {service}
    largest = max((shift.impact * shift.significance for name, shift in shifts.items() if name in reachable), default=0.0) or 1.0
    if not traffic_metric({**baseline, **incident}) and service in shifts:  # a larger shift may be in a rarely called service
        largest = shifts[service].impact or largest
    strengths = {name: shift.significance * sqrt(min(shift.impact / largest, 1.0)) for name, shift in shifts.items()}
    suspects = set(nlargest(SUSPECTS_MAX, filter(strengths.get, strengths), key=lambda name: (name in reachable, strengths[name], name)))
    support = {name: strengths[name] for name in suspects}
    explained: dict[str, tuple[float, str]] = {}
    for name in sorted(suspects):
        for other in graph.dependencies(name) & suspects:
            if name not in graph.dependencies(other):
                share = shifts[name].explained_by(shifts[other])
                explained[name] = max(explained.get(name, (0.0, "")), (share, other))
                support[other] += share * strengths[name]
    best_support = max((support[name] for name in suspects & reachable), default=1.0)
    causes = []
    for name, shift in shifts.items():
        share, source = explained.get(name, (0.0, ""))
        score = strengths[name] * max(1 - share, 0.2) * sqrt(min(support.get(name, 0.0) / best_support, 1.0))
        before, during = _with_unit(shift.before, unit), _with_unit(shift.during, unit)
        evidence = f"{metric} went from {before} to {during}"
        if name in suspects:
            evidence += f"; {source} accounts for {share:.0%} of that" if share >= 0.2 else "; no dependency accounts for that"
        if name not in reachable:
            score *= 0.1
            evidence += f"; {service} does not depend on it"
        causes.append(Cause(name, round(score, 4), evidence))
    return sorted(causes, key=lambda cause: (-cause.score, cause.service))
