"""Recommendations that need all of a service's replicas: saturation and oversized resource requests."""

import shlex
from collections.abc import Iterable, Iterator
from math import ceil
from statistics import fmean
from typing import Final

from agent.fleet.coordinator.anomaly.observations import Advice, Observation

SATURATED: Final = 0.85
TARGET_UTILIZATION: Final = 0.7
HEADROOM: Final = 1.3
ADVICE_MAX: Final = 100
_UNITS: Final = {"cpu": (0.001, "m"), "memory": (2.0**20, "Mi")}


def advise(observations: Iterable[Observation]) -> list[Advice]:
    """Includes the agents' own advice, without duplicates."""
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
