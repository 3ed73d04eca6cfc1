"""The JSON document that both an agent and the coordinator serve."""

import shlex
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from math import ceil
from statistics import fmean
from typing import Final, TypedDict

from msgspec.structs import asdict

from agent.fleet.coordinator.anomaly.incidents import Analyzer, Edge, Incident
from agent.fleet.coordinator.anomaly.observations import Advice, Observation, Prediction

PREDICTIONS_MAX: Final = 200
SATURATED: Final = 0.85
TARGET_UTILIZATION: Final = 0.7
HEADROOM: Final = 1.3
ADVICE_MAX: Final = 100
_UNITS: Final = {"cpu": (0.001, "m"), "memory": (2.0**20, "Mi")}


def advise(observations: Iterable[Observation]) -> list[Advice]:
    """Add to the agents' own advice, without duplicates, what needs all of a service's replicas: saturation and oversized requests."""
    services: dict[str, list[Observation]] = {}
    found: list[Advice] = []
    for one in observations:
        services.setdefault(one.service or one.agent, []).append(one)
        found += one.insights.advice
    for service, replicas in services.items():
        found += [*_saturated(service, replicas), *_oversized(service, replicas)]
    distinct = {(advice.kind, advice.service, advice.summary): advice for advice in found}
    return [distinct[key] for key in sorted(distinct)[:ADVICE_MAX]]


def _saturated(service: str, replicas: list[Observation]) -> Iterator[Advice]:
    loads = [one.insights.utilization for one in replicas if one.insights.utilization is not None]
    if loads and fmean(loads) >= SATURATED:
        needed = ceil(fmean(loads) * len(replicas) / TARGET_UTILIZATION)
        evidence = f"{len(loads)} replicas average {fmean(loads):.0%} of their capacity; {needed} would stay under {TARGET_UTILIZATION:.0%}"
        command = f"kubectl scale deployment {shlex.quote(service)} --replicas={needed}"
        yield Advice("bottleneck", service, "Add replicas", evidence, command)


def _oversized(service: str, replicas: list[Observation]) -> Iterator[Advice]:
    for resource, (unit, suffix) in _UNITS.items():
        sizings = [one.insights.sizing[resource] for one in replicas if resource in one.insights.sizing]
        if not sizings:
            continue
        peak, request = max(one.peak for one in sizings) / unit, min(one.request for one in sizings) / unit
        proposed = max(ceil(peak * HEADROOM), 10)
        if proposed <= 0.65 * request:
            period = f"{len(sizings)} replicas over {sizings[0].window_s / 3600:.3g} h"
            evidence = f"peak use was {peak:.0f}{suffix} of the requested {request:.0f}{suffix} on {period}"
            fragment = f"resources:\n  requests:\n    {resource}: {proposed}{suffix}\n"
            yield Advice("oversized", service, f"Lower the {resource} request", evidence, fragment)


class AgentPrediction(Prediction, frozen=True, kw_only=True):
    agent: str
    service: str


class Insights(TypedDict):
    map: list[Edge]
    incidents: list[Incident]
    predictions: list[AgentPrediction]
    advice: list[Advice]


def view(analyzer: Analyzer, observations: Sequence[Observation]) -> Insights:
    predictions = [
        AgentPrediction(agent=one.agent, service=one.service, **asdict(each)) for one in observations for each in one.insights.predictions
    ]
    return {
        "map": [analyzer.edges[pair] for pair in sorted(analyzer.edges)],
        "incidents": sorted(analyzer.incidents, key=lambda incident: (incident.ended_at is not None, -incident.id)),
        "predictions": sorted(predictions, key=lambda row: row.seconds_left)[:PREDICTIONS_MAX],
        "advice": advise(observations),
    }


def gauges(analyzer: Analyzer, observations: Sequence[Observation]) -> Iterator[tuple[str, tuple[str, ...], float]]:
    """Metric names without their prefix, labels and values."""
    for cause, count in Counter((incident.causes or incident.symptoms)[0].service for incident in analyzer.open).items():
        yield "incidents_open", (cause,), count
    for kind, count in Counter(advice.kind for advice in advise(observations)).items():
        yield "recommendations", (kind,), count
