"""Decides whether the fleet is healthy and meets its targets. The console, the CLI and the SDK all show this result.

Checks the components that the agents' reports describe. A check returns None if its component is off.

The coordinator's other parts add their own checks to `Context.checks`.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Final, NamedTuple

from msgspec.structs import replace

from agent.core.text import plural
from agent.fleet.control.core.components import ConsensusReport, DocumentsReport
from agent.fleet.control.core.health import Finding
from agent.fleet.coordinator.config import CoordinatorConfig
from agent.fleet.coordinator.console import targets
from agent.fleet.coordinator.console.components import consensus_groups
from agent.fleet.coordinator.console.overview import ComponentHealth, FleetHealth, Problem, Reading, ScopeHealth
from agent.fleet.coordinator.console.traffic import Counts, RecentTraffic, distinct_name
from agent.fleet.coordinator.record import AgentRecord, live_reports
from agent.fleet.coordinator.report import AgentReport

HISTORY_STEP_S: Final = 10.0
HISTORY_POINTS: Final = 90
PROBLEMS_MAX: Final = 3
"""For each source."""
SERVICE_AVAILABILITY_MIN: Final = 99.0
"""Below this percentage, a service is a problem even if busier ones keep its region on target."""
_Point = dict[tuple[str, str, str], float | None]
"""One moment's values, by the scope's kind and name, and the indicator."""
BEHIND_S: Final = 10.0
IDLE: Final = "idle"
Agents = Collection[AgentRecord]
Reports = Mapping[str, AgentReport]
"""Those of the live agents, by their IDs."""


def check_reports(agents: Agents, fleet: Mapping[str, Reading], own_groups: Iterable[ConsensusReport]) -> dict[str, Finding | None]:
    """Check each component. One whose agents have all gone silent is failing, and not off."""
    findings = _check_alive(agents, fleet, own_groups)
    silent = [replace(record, state="alive") for record in agents if record.state in ("suspect", "dead")]
    for name, last in _check_alive(silent, fleet, ()).items():
        if last is not None and findings[name] is None:
            findings[name] = Finding("no reports", failures=["no agent that runs it is reporting"])
    return findings


def _check_alive(agents: Agents, fleet: Mapping[str, Reading], own_groups: Iterable[ConsensusReport]) -> dict[str, Finding | None]:
    reports = live_reports(agents)
    return {
        "consensus": _consensus(reports, consensus_groups(reports.values(), own_groups), fleet["consensus_latency_ms"]),
        "caching": _caching(reports, fleet["cache_hit_rate"]),
        "load_balancing": _balancing(reports),
        "replication": _replication(reports, fleet["replication_lag_ms"]),
        "failure_detection": _failure_detection(agents),
        "coordination": _coordination(reports),
    }


def _summary(reading: Reading, label: str) -> str:
    return IDLE if reading["value"] is None and not reading["overflow"] else f"{reading['text']} {label}"


def _consensus(reports: Reports, groups: list[ConsensusReport], latency: Reading) -> Finding | None:
    clients = {agent: report.commands for agent, report in reports.items() if report.commands is not None}
    if not clients and not groups:
        return None
    failures = [f"{one.group} has no leader" for one in groups if not one.leader]
    warnings = [f"{agent} cannot reach a leader" for agent, one in clients.items() if not one.has_leader]
    if clients and len(warnings) == len(clients):
        failures.append("no agent can reach a leader")
    warnings += [f"{one.group}: {problem}" for one in groups for problem in one.problems]
    return Finding(_summary(latency, "p99"), warnings, failures)


def _caching(reports: Reports, hit_rate: Reading) -> Finding | None:
    totals = [report.caching for report in reports.values() if report.caching is not None]
    layers = {agent: report.cache_layers for agent, report in reports.items() if report.cache_layers}
    if not layers and not any(one.responses or one.objects for one in totals):
        return None
    warnings = [
        f"{agent} cannot use all of {layer.upper()}" for agent, own in layers.items() for layer, is_usable in own.items() if not is_usable
    ]
    return Finding(_summary(hit_rate, "hits"), warnings)


def _balancing(reports: Reports) -> Finding | None:
    reachable: set[str] = set()
    short: set[str] = set()
    for report in reports.values():
        for service, stats in report.services.items():
            name = distinct_name(service, report)
            if stats.endpoints_up:
                reachable.add(name)
            if stats.endpoints_up < stats.endpoints:
                short.add(name)
    if not reachable and not short:
        return None
    warnings = [f"{name} has unavailable endpoints" for name in sorted(short & reachable)]
    failures = [f"{name} has no usable endpoint" for name in sorted(short - reachable)]
    return Finding(plural(len(reachable | short), "service"), warnings, failures)


def _stores(reports: Reports) -> dict[str, DocumentsReport]:
    return {agent: report.documents for agent, report in reports.items() if report.documents is not None}


def _replication(reports: Reports, lag: Reading) -> Finding | None:
    stores = _stores(reports)
    if not any(one.replicas for one in stores.values()):
        return None
    warnings, failures = [], []
    for agent, report in stores.items():
        if report.error:
            failures.append(f"{agent}: {report.error}")
        if report.differing:
            warnings.append(f"{agent} differs from another replica in {plural(report.differing, 'document')}")
        for peer in report.replicas:
            if not peer.reachable:
                failures.append(f"{agent} cannot reach {peer.name}")
            elif peer.staleness_s > BEHIND_S:
                warnings.append(f"{agent} is {peer.staleness_s:.0f} s behind {peer.name}")
    return Finding(_summary(lag, "lag"), warnings, failures)


def _failure_detection(agents: Agents) -> Finding | None:
    if all(record.state == "left" for record in agents):
        return None
    warnings = [
        f"{agent}: {prediction.evidence}"
        for agent, report in live_reports(agents).items()
        if report.insights is not None
        for prediction in report.insights.predictions
    ]
    for record in agents:
        state = record.report.state
        if record.state in ("suspect", "dead"):
            warnings.append(f"{record.id} has not reported, and is {record.state}")
        elif record.state == "alive" and not record.draining and state is not None and not state.ready:
            warnings.append(f"{record.id} is not ready: {state.why}")
    return Finding(plural(len(warnings), "warning"), warnings)


def _coordination(reports: Reports) -> Finding | None:
    rooms = [report.rooms for report in reports.values() if report.rooms is not None]
    if not rooms:
        return None
    failures = [f"{agent} cannot store rooms: {store.error}" for agent, store in _stores(reports).items() if store.error]
    return Finding(plural(sum(one.participants for one in rooms), "participant"), failures=failures)


class Component(NamedTuple):
    """`panel` is its page in the console. A missed target of its `indicator` degrades it."""

    title: str
    panel: str
    indicator: str = ""


COMPONENTS: Final = {
    "consensus": Component("Consensus", "consensus", "consensus_latency_ms"),
    "caching": Component("Caching", "caching", "cache_hit_rate"),
    "load_balancing": Component("Load balancing", "services"),
    "replication": Component("Replication", "replication", "replication_lag_ms"),
    "failure_detection": Component("Failure detection", "predictions"),
    "resource_allocation": Component("Resource allocation", "scaling"),
    "network": Component("Network routing", "network"),
    "coordination": Component("Coordination", "rooms"),
    "partitioning": Component("Data partitioning", "database"),
    "monitoring": Component("Monitoring", "incidents"),
}


class HealthMonitor:
    """Holds one leader's recent measurements."""

    def __init__(self, config: CoordinatorConfig, bounds_s: tuple[float, ...]) -> None:
        self._config = config
        self.traffic = RecentTraffic(bounds_s)
        self._history: deque[_Point] = deque(maxlen=HISTORY_POINTS)
        self._recorded_at = float("-inf")

    def record_history(self, agents: Collection[AgentRecord], now: float) -> None:
        if now - self._recorded_at < HISTORY_STEP_S:
            return
        self._recorded_at = now
        point: _Point = {}
        for scope in self._scopes(agents):
            for name, reading in scope["readings"].items():
                point[scope["kind"], scope["name"], name] = reading["value"]
        self._history.append(point)

    def assess(
        self,
        agents: Collection[AgentRecord],
        checks: Mapping[str, Callable[[], Finding | None]],
        own_groups: Iterable[ConsensusReport] = (),
        other_problems: Mapping[str, list[str]] | None = None,
    ) -> FleetHealth:
        """`other_problems` is by source."""
        scopes = self._scopes(agents)
        missed: dict[str, list[str]] = defaultdict(list)
        for scope in scopes:
            for name, reading in scope["readings"].items():
                reading["history"] = [point.get((scope["kind"], scope["name"], name)) for point in self._history]
                # The fleet can miss a target only if one of its regions does.
                if reading["met"] is False and scope["kind"] != "fleet":
                    missed[name].append(_describe_miss(scope["name"], reading))
        findings = check_reports(agents, scopes[0]["readings"], own_groups)
        findings |= {name: check() for name, check in checks.items()}
        components = [_component(name, findings.get(name), missed.get(one.indicator, [])) for name, one in COMPONENTS.items()]
        missed_targets = [text for texts in missed.values() for text in texts]
        problems = [Problem(source=one["title"], state=one["state"], text=text) for one in components for text in one["problems"]]
        covered = {COMPONENTS[one["name"]].indicator for one in components if one["state"] != "off"}
        # Each target is capped separately, or slow regions would hide a missed availability.
        groups = [
            ("agents", _missing_reports(agents)),
            *(("target", texts) for name, texts in missed.items() if name not in covered),
            ("errors", self._failing_services(agents, scopes[0]["readings"]["availability"]["target"])),
            *(other_problems or {}).items(),
        ]
        problems += [Problem(source=source, state="degraded", text=text) for source, texts in groups for text in _capped(texts)]
        return {
            "status": "degraded" if problems else "healthy",
            "problems": problems,
            "components": components,
            "scopes": scopes,
            "missed_targets": missed_targets,
        }

    def _failing_services(self, agents: Collection[AgentRecord], fleet_target: float | None) -> list[str]:
        """Describe the services with many errors. One with its own availability objective is judged by that instead."""
        counts = self.traffic.fleet
        minimum = min(SERVICE_AVAILABILITY_MIN, fleet_target or 100.0)
        exempt = {name for name, objective in self._config.objectives.items() if objective.availability is not None}
        reports = live_reports(agents).values()
        found = []
        for name in sorted({distinct_name(service, report) for report in reports for service in report.services.keys() - exempt}):
            errors, requests = counts.total("distinct_errors", name), counts.total("distinct_requests", name)
            if requests and 100 * (1 - errors / requests) < minimum:
                found.append(f"{name}: {100 * errors / requests:.3g} % of its requests failed")
        return found

    def _scopes(self, agents: Collection[AgentRecord]) -> list[ScopeHealth]:
        """Measure the fleet, then each region, then each service that has an objective."""
        objectives, traffic = self._config.objectives, self.traffic
        wanted = targets.targets_in_effect(self._config.performance_targets, agents)
        exempt = targets.allowed_to_be_slower(objectives, wanted["latency_ms"])

        def readings(counts: Counts, members: Collection[AgentRecord]) -> dict[str, Reading]:
            stores = (report.documents for report in live_reports(members).values())
            lags_ms = [store.lag_ms for store in stores if store is not None and store.lag_ms is not None]
            slowest = targets.slowest_service(counts, exempt)
            values = targets.measure(counts, lags_ms, slowest)
            found = {name: targets.compare(one, values[name], wanted[name]) for name, one in targets.INDICATORS.items()}
            found["latency_ms"]["service"] = slowest
            return found

        regions: dict[str, list[AgentRecord]] = defaultdict(list)
        for record in agents:
            regions[record.region].append(record)
        scopes = [ScopeHealth(kind="fleet", name="fleet", readings=readings(traffic.fleet, agents))]
        for region, members in sorted(regions.items()):
            own = readings(traffic.regions.get(region, Counts()), members)
            scopes.append(ScopeHealth(kind="region", name=region, readings=own))
        for service, objective in sorted(objectives.items()):
            own = targets.service_readings(traffic.fleet, service, objective)
            scopes.append(ScopeHealth(kind="service", name=service, readings=own))
        return scopes


def _missing_reports(agents: Collection[AgentRecord]) -> list[str]:
    """Without reports, nothing shows that the fleet is healthy."""
    alive = [record for record in agents if record.state == "alive"]
    if not alive:
        return ["no agent is reporting"]
    return [f"{record.id} has not sent a report yet" for record in alive if not record.report.has_arrived]


def _capped(problems: list[str]) -> list[str]:
    if len(problems) <= PROBLEMS_MAX + 1:
        return problems
    return [*problems[:PROBLEMS_MAX], f"and {len(problems) - PROBLEMS_MAX} more"]


def _describe_miss(scope: str, reading: Reading) -> str:
    subject = f"{reading['title']} of {reading['service']}" if reading["service"] else reading["title"]
    return f"{scope}: {subject} is {reading['text']}, target {reading['target_text']}"


def _component(name: str, finding: Finding | None, missed: list[str]) -> ComponentHealth:
    title, panel, _ = COMPONENTS[name]
    if finding is None:
        return ComponentHealth(name=name, title=title, panel=panel, state="off", summary="not in use", problems=[])
    finding = finding._replace(warnings=[*finding.warnings, *missed])
    problems = _capped([*finding.failures, *finding.warnings])
    # A component that is at fault may have no measurement, but is not idle.
    summary = plural(len(finding.failures) + len(finding.warnings), "problem") if problems and finding.summary == IDLE else finding.summary
    return ComponentHealth(name=name, title=title, panel=panel, state=finding.state, summary=summary, problems=problems)
