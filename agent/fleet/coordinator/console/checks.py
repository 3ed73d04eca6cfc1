"""Checks the components that the agents' reports describe. A check returns None if its component is off.

The coordinator's other parts add their own checks to `Context.checks`.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import Final

from msgspec.structs import replace

from agent.core.text import plural
from agent.fleet.control.core.components import ConsensusReport, DocumentsReport
from agent.fleet.control.core.health import Finding
from agent.fleet.coordinator.console.components import consensus_groups
from agent.fleet.coordinator.console.overview import Reading
from agent.fleet.coordinator.console.traffic import distinct_name
from agent.fleet.coordinator.record import AgentRecord, live_reports
from agent.fleet.coordinator.report import AgentReport

BEHIND_S: Final = 10.0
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
    return "idle" if reading["value"] is None and not reading["overflow"] else f"{reading['text']} {label}"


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
