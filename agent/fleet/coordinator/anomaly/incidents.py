"""Builds the service map from observed traffic and groups related symptoms into incidents. Runs for one agent or a whole fleet."""

from collections import deque
from collections.abc import Iterable, Sequence
from statistics import median
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from agent.core.units import Count
from agent.fleet.coordinator.anomaly.monitor import Monitor, Symptom
from agent.fleet.coordinator.anomaly.observations import Observation, Traffic, TrafficMeter
from agent.fleet.coordinator.anomaly.root_cause import TRAFFIC, Cause, Graph, Unit, rank_causes

SERIES_MAX: Final = 600
EDGES_MAX: Final = 2_000
RESOLVED_MAX: Final = 50
SYMPTOMS_MAX: Final = 100
IDLE_S: Final = 300.0
"""A symptom ends if its metric has no data for this long."""
FORGET_S: Final = 86_400.0
CHANGES_MAX: Final = 1_000
CHANGES_S: Final = 900.0
TOGETHER: Final = 12
"""Symptoms that begin within this many intervals may have a common cause."""
LATE: Final = 3
"""A symptom that begins more intervals than this after an incident's first adds to its causes, and replaces none."""
RANKINGS: Final = 30
"""Causes are ranked for this many intervals after an incident opens, while the history still shows its onset."""
SHARED_MIN: Final = 3
"""Groups of services without calls between them that must degrade together to suggest a shared cause."""
OWN_SHARE_MAX: Final = 0.3


# Recognizes causes outside the services: a slow link, or a host that several of them share.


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


class Change(Struct, frozen=True, order=True):
    at: float
    service: str
    description: str


class Incident(Struct):
    id: Count
    started_at: float
    symptoms: list[Symptom] = []
    causes: list[Cause] = []
    changes: list[Change] = []
    ended_at: float | None = None


class Edge(Struct, frozen=True):
    caller: str
    callee: str
    requests_per_s: float
    error_ratio: float
    latency_s: float | None
    seen_at: float


class Analyzer:
    def __init__(self) -> None:
        self.edges: dict[tuple[str, str], Edge] = {}
        self.incidents: list[Incident] = []
        self.changes: list[Change] = []
        self._meter = TrafficMeter()
        self._monitors: dict[tuple[str, str], Monitor] = {}
        self._rankings_left: dict[int, int] = {}
        self._established: dict[int, list[Cause]] = {}
        """The causes that each open incident had when its first late symptom appeared."""
        self._own_latency: dict[str, deque[tuple[float, float]]] = {}
        self._steps: deque[float] = deque(maxlen=TOGETHER + 1)
        self.last_id = 0

    @property
    def open(self) -> list[Incident]:
        return [incident for incident in self.incidents if incident.ended_at is None]

    def note(self, changes: Sequence[Change]) -> None:
        """Keep the latest changes. A new leader reports some of them a second time."""
        if changes:
            self.changes = sorted({*self.changes, *changes})[-CHANGES_MAX:]

    def restore(self, at: float, incidents: Sequence[Incident], changes: Sequence[Change], last_id: int) -> None:
        """Continue from another analyzer. Its open symptoms last until their metrics return to the values before the incident."""
        self.incidents = sorted(incidents, key=lambda incident: incident.id)
        self.last_id = max([last_id, *(incident.id for incident in incidents)])
        self.note(changes)
        for symptom in (symptom for incident in self.open for symptom in incident.symptoms if symptom.ended_at is None):
            key = symptom.service, symptom.metric
            if key in self._monitors:  # a merge of two incidents was only partly stored
                symptom.ended_at = at
            else:
                self._monitors[key] = Monitor(*key)
                self._monitors[key].resume(at, symptom)

    def step(self, at: float, observations: Sequence[Observation]) -> list[Incident]:
        """Analyze one interval and return the incidents that it opened."""
        services, edges = self._meter.read(observations)
        self._map(at, edges)
        graph, known = Graph(self.edges), self.last_id
        for symptom in self._detect(at, services):
            self._attach(symptom, graph)
        self._track_own_latency(at)
        self._steps.append(at)
        if self.last_id > known:
            self._merge_simultaneous(graph)
        for incident in self.open:
            if all(symptom.ended_at is not None for symptom in incident.symptoms):
                incident.ended_at = at
            elif incident.id in self._rankings_left:
                self._explain(incident, graph, observations)
        self._rankings_left = {key: left - 1 for key, left in self._rankings_left.items() if left}
        self._established = {one.id: self._established[one.id] for one in self.open if one.id in self._established}
        for resolved in [incident for incident in self.incidents if incident.ended_at is not None][:-RESOLVED_MAX]:
            self.incidents.remove(resolved)
        return [incident for incident in self.incidents if incident.id > known]

    def _map(self, at: float, edges: dict[tuple[str, str], Traffic]) -> None:
        self.edges = {pair: Edge(*pair, 0.0, 0.0, None, edge.seen_at) for pair, edge in self.edges.items() if at - edge.seen_at < FORGET_S}
        for pair, traffic in edges.items():
            if (traffic.requests or traffic.requests_per_s) and (pair in self.edges or len(self.edges) < EDGES_MAX):
                latency_s = traffic.duration_s / traffic.timed if traffic.timed else None
                self.edges[pair] = Edge(*pair, traffic.requests_per_s, traffic.errors / max(traffic.requests, 1), latency_s, at)

    def _detect(self, at: float, services: dict[str, Traffic]) -> list[Symptom]:
        symptoms = []
        for service, traffic in services.items():
            values = {TRAFFIC: traffic.requests_per_s}
            if traffic.requests:
                values["errors"] = traffic.errors / traffic.requests
            if traffic.timed:
                values["latency"] = traffic.duration_s / traffic.timed
            for metric, value in values.items():
                if (service, metric) not in self._monitors and len(self._monitors) < SERIES_MAX:
                    self._monitors[service, metric] = Monitor(service, metric)
                if (monitor := self._monitors.get((service, metric))) and (symptom := monitor.observe(at, value)):
                    symptoms.append(symptom)
        for key, monitor in list(self._monitors.items()):
            if at - monitor.seen_at > IDLE_S:
                monitor.close(at)
            if at - monitor.seen_at > FORGET_S:
                del self._monitors[key]
        return symptoms

    def _attach(self, symptom: Symptom, graph: Graph) -> None:
        """A symptom joins, and so merges, the open incidents of its service's callers and dependencies."""
        related = [incident for incident in self.open if any(graph.related(symptom.service, one.service) for one in incident.symptoms)]
        if not related:
            self.last_id += 1
            related = [Incident(self.last_id, symptom.started_at)]
            self.incidents += related
        incident = related[0]
        for other in related[1:]:
            incident.symptoms += other.symptoms
            self.incidents.remove(other)
        if len(incident.symptoms) >= SYMPTOMS_MAX:
            incident.symptoms = [one for one in incident.symptoms if one.ended_at is None]
        incident.symptoms.append(symptom)
        self._rankings_left[incident.id] = RANKINGS

    def _track_own_latency(self, at: float) -> None:
        self._own_latency = {name: points for name, points in self._own_latency.items() if (name, "latency") in self._monitors}
        for name, traffic in self._meter.inbound.items():
            if traffic.timed and (name, "latency") in self._monitors:
                self._own_latency.setdefault(name, deque(maxlen=120)).append((at, traffic.duration_s / traffic.timed))

    def _merge_simultaneous(self, graph: Graph) -> None:
        """Several services that do not call each other rarely degrade at the same moment by chance."""
        recent = [
            incident
            for incident in self.open
            if any(one.started_at >= self._steps[0] and one.ended_at is None for one in incident.symptoms)
        ]
        fresh = [
            incident
            for incident in recent
            if incident.started_at >= self._steps[0] or independent_groups(incident.symptoms, graph) >= SHARED_MIN
        ]
        if len(fresh) > 1 and sum(independent_groups(incident.symptoms, graph) for incident in fresh) >= SHARED_MIN:
            for other in fresh[1:]:
                fresh[0].symptoms += other.symptoms
                self.incidents.remove(other)
            self._rankings_left[fresh[0].id] = RANKINGS

    def _established_causes(self, incident: Incident, lead: Symptom) -> list[Cause]:
        """Return the causes that a late symptom must not replace. By then, the first fault is part of the baseline that it is ranked by."""
        onset = min((symptom.started_at for symptom in incident.symptoms if symptom.metric != TRAFFIC), default=lead.started_at)
        interval_s = (self._steps[-1] - self._steps[0]) / max(len(self._steps) - 1, 1)
        if lead.started_at - onset <= LATE * interval_s:
            return []
        return self._established.setdefault(incident.id, incident.causes)

    def _explain(self, incident: Incident, graph: Graph, observations: Sequence[Observation]) -> None:
        """Rank from the most severe kind of symptom, at the service nearest to the users."""
        active = [symptom for symptom in incident.symptoms if symptom.ended_at is None]
        lead = max(active, key=lambda one: ((TRAFFIC, "latency", "errors").index(one.metric), len(graph.dependencies(one.service))))
        kept = self._established_causes(incident, lead)
        involved = graph.dependencies(lead.service) | {symptom.service for symptom in incident.symptoms}
        series = {key: list(monitor.recent) for key, monitor in self._monitors.items() if key[0] in involved}
        baseline = {key: [point for point in points if point[0] < lead.started_at] for key, points in series.items()}
        if all(symptom.metric == TRAFFIC for symptom in incident.symptoms):  # unlike faults, load propagates from caller to callee
            incident.causes = [Cause(lead.service, 1.0, f"requests per second went from {lead.typical:.4g} to {lead.value:.4g}")]
        elif lead.metric != TRAFFIC and baseline[lead.service, lead.metric]:
            unit: Unit = "seconds" if lead.metric == "latency" else "ratio"
            ranking = rank_causes(series, baseline, graph, lead.service, lead.metric, lead.started_at, unit=unit)
            incident.causes = [cause for cause in ranking[:5] if cause.score >= 0.05]
            if lead.metric == "latency":
                incident.causes = [
                    locate_delay(
                        cause, series.get((cause.service, "latency"), []), self._own_latency.get(cause.service, ()), lead.started_at
                    )
                    for cause in incident.causes
                ]
        incident.causes = [*kept, *(cause for cause in incident.causes if cause.service not in {one.service for one in kept})][:5]
        if independent_groups(incident.symptoms, graph) >= SHARED_MIN:
            incident.causes = [shared_cause(incident.symptoms, observations), *(one for one in incident.causes if one.kind != "shared")][:5]
        involved |= {caller for caller, callee in self.edges if callee in involved}
        known = sorted({*incident.changes, *self.changes})
        recent = (change for change in known if change.service in involved and change.at > incident.started_at - CHANGES_S)
        incident.changes = sorted(sorted(recent, key=lambda change: abs(change.at - incident.started_at))[:10], key=lambda one: one.at)
