"""Recognizes causes outside the services: a slow link, or a host that several of them share."""

from collections.abc import Iterable, Sequence
from statistics import median
from typing import Final

from msgspec.structs import replace

from agent.fleet.coordinator.anomaly.monitor import Symptom
from agent.fleet.coordinator.anomaly.observations import Observation
from agent.fleet.coordinator.anomaly.root_cause import Cause, Graph

SHARED_MIN: Final = 3
"""Groups of services without calls between them that must degrade together to suggest a shared cause."""
OWN_SHARE_MAX: Final = 0.3


def independent_groups(symptoms: Sequence[Symptom], graph: Graph) -> int:
    """How many groups the services form, if callers and dependencies belong together."""
    groups: list[set[str]] = []
    for service in {symptom.service for symptom in symptoms}:
        joined = [group for group in groups if any(graph.related(service, other) for other in group)]
        groups = [*(group for group in groups if group not in joined), {service}.union(*joined)]
    return len(groups)


def shared_cause(symptoms: Sequence[Symptom], observations: Sequence[Observation]) -> Cause:
    """Names a host if it is the only one that runs, or else the only one that calls, all the services."""
    services = {symptom.service for symptom in symptoms}
    runs: dict[str, set[str]] = {}
    calls: dict[str, set[str]] = {}
    for one in observations:
        if one.insights.host:
            runs.setdefault(one.insights.host, set()).add(one.service)
            calls.setdefault(one.insights.host, set()).update((one.service, *one.calls))
    evidence = f"{len(services)} services degraded together, and calls between them do not account for that"
    for reach, relation in ((runs, "run on"), (calls, "run on or are called from")):
        if len(hosts := [host for host, names in reach.items() if services <= names]) == 1:
            return Cause(f"host {hosts[0]}", 1.0, f"{evidence}; all of them {relation} this host", "shared")
    return Cause("shared infrastructure", 1.0, f"{evidence}; check the hosts and networks that they share", "shared")


def _rise(points: Iterable[tuple[float, float]], at: float) -> float | None:
    before, during = [value for time, value in points if time < at], [value for time, value in points if time >= at]
    return median(during) - median(before) if before and during else None


def locate_delay(cause: Cause, at_callers: Iterable[tuple[float, float]], at_service: Iterable[tuple[float, float]], at: float) -> Cause:
    """Blame the link if the service's own agent does not see the delay that its callers see from time `at`."""
    seen, own = _rise(at_callers, at), _rise(at_service, at)
    if seen is None or own is None or seen <= 0 or own > OWN_SHARE_MAX * seen:
        return cause
    evidence = (
        f"callers wait {1000 * seen:.0f} ms longer, but the service itself takes {1000 * max(own, 0):.0f} ms longer: the link to it is slow"
    )
    return replace(cause, evidence=evidence, kind="link")
