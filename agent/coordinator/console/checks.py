"""Checks the components that the agents' reports describe. A check returns None if its component is off.

The coordinator's other parts add their own checks to `Context.checks`.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from agent.coordinator.anomaly.observations import InsightsReport
from agent.coordinator.console.components import consensus_groups, sections
from agent.coordinator.console.overview import Reading
from agent.coordinator.record import AgentRecord
from agent.core.control.components import CachingReport, CommandsReport, ConsensusReport, RoomsReport
from agent.core.control.health import Finding
from agent.core.text import plural

BEHIND_S: Final = 10.0
Agents = Collection[AgentRecord]


class _Peer(Struct):
    name: str
    reachable: bool
    staleness_s: float


class DocumentsReport(Struct):
    """The fields of the section `documents` that bear on health."""

    error: str
    lag_ms: float | None
    replicas: list[_Peer]
    differing: int = 0


def check_reports(agents: Agents, fleet: Mapping[str, Reading], own_groups: Iterable[ConsensusReport]) -> dict[str, Finding | None]:
    """Check each component. One whose agents have all gone silent is failing, and not off."""
    findings = _check_alive(agents, fleet, own_groups)
    silent = [replace(record, state="alive") for record in agents if record.state in ("suspect", "dead")]
    for name, last in _check_alive(silent, fleet, ()).items():
        if last is not None and findings[name] is None:
            findings[name] = Finding("no reports", failures=["no agent that runs it is reporting"])
    return findings


def _check_alive(agents: Agents, fleet: Mapping[str, Reading], own_groups: Iterable[ConsensusReport]) -> dict[str, Finding | None]:
    return {
        "consensus": _consensus(agents, consensus_groups(agents, own_groups), fleet["consensus_latency_ms"]),
        "caching": _caching(agents, fleet["cache_hit_rate"]),
        "load_balancing": _balancing(agents),
        "replication": _replication(agents, fleet["replication_lag_ms"]),
        "failure_detection": _failure_detection(agents),
        "coordination": _coordination(agents),
    }


def _summary(reading: Reading, label: str) -> str:
    return "idle" if reading["value"] is None and not reading["overflow"] else f"{reading['text']} {label}"


def _consensus(agents: Agents, groups: list[ConsensusReport], latency: Reading) -> Finding | None:
    clients = dict(sections(agents, "commands", CommandsReport))
    if not clients and not groups:
        return None
    failures = [f"{one.group} has no leader" for one in groups if not one.leader]
    warnings = [f"{agent} cannot reach a leader" for agent, one in clients.items() if not one.has_leader]
    if clients and len(warnings) == len(clients):
        failures.append("no agent can reach a leader")
    warnings += [f"{one.group}: {problem}" for one in groups for problem in one.problems]
    return Finding(_summary(latency, "p99"), warnings, failures)


def _caching(agents: Agents, hit_rate: Reading) -> Finding | None:
    reports = dict(sections(agents, "caching", CachingReport))
    layers = dict(sections(agents, "cache_layers", dict[str, bool]))
    if not layers and not any(one.responses or one.objects for one in reports.values()):
        return None
    warnings = [
        f"{agent} cannot use all of {layer.upper()}" for agent, own in layers.items() for layer, is_usable in own.items() if not is_usable
    ]
    return Finding(_summary(hit_rate, "hits"), warnings)


def _balancing(agents: Agents) -> Finding | None:
    reachable: set[str] = set()
    short: set[str] = set()
    for record in agents:
        services = record.sections.get("services", {}) if record.state == "alive" else {}
        for name, stats in services.items():
            usable = stats.get("endpoints_up", 0)
            if usable:
                reachable.add(name)
            if usable < stats.get("endpoints", 0):
                short.add(name)
    if not reachable and not short:
        return None
    warnings = [f"{name} has unavailable endpoints" for name in sorted(short & reachable)]
    failures = [f"{name} has no usable endpoint" for name in sorted(short - reachable)]
    return Finding(plural(len(reachable | short), "service"), warnings, failures)


def _replication(agents: Agents, lag: Reading) -> Finding | None:
    reports = dict(sections(agents, "documents", DocumentsReport))
    if not any(one.replicas for one in reports.values()):
        return None
    warnings, failures = [], []
    for agent, report in reports.items():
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
        for agent, report in sections(agents, "insights", InsightsReport)
        for prediction in report.predictions
    ]
    for record in agents:
        state = record.sections.get("state", {})
        if record.state in ("suspect", "dead"):
            warnings.append(f"{record.id} has not reported, and is {record.state}")
        elif record.state == "alive" and not record.draining and not state.get("ready", True):
            warnings.append(f"{record.id} is not ready: {state.get('why', '')}")
    return Finding(plural(len(warnings), "warning"), warnings)


def _coordination(agents: Agents) -> Finding | None:
    rooms = [report for _, report in sections(agents, "rooms", RoomsReport)]
    if not rooms:
        return None
    stores = sections(agents, "documents", DocumentsReport)
    failures = [f"{agent} cannot store rooms: {store.error}" for agent, store in stores if store.error]
    return Finding(plural(sum(one.participants for one in rooms), "participant"), failures=failures)
