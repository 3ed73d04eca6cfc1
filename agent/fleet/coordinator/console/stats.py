"""Aggregates agent reports into fleet-wide statistics."""

from collections.abc import Collection
from typing import Final

from agent.fleet.control.core.sections import ServiceReport
from agent.fleet.coordinator.console.overview import AgentRow, ServiceRow
from agent.fleet.coordinator.console.targets import finite
from agent.fleet.coordinator.console.traffic import Counts
from agent.fleet.coordinator.record import AgentRecord
from agent.fleet.coordinator.report import AgentReport
from agent.fleet.coordinator.workloads.replica import Phase

_NOT_READY: Final = {"starting": "the application is starting", "unready": "the application is not ready"}


def services(agents: Collection[AgentRecord], recent: Counts) -> list[ServiceRow]:
    """Return one row per service reported by a live agent."""
    by_service: dict[str, list[ServiceReport]] = {}
    for record in agents:
        if record.state in ("alive", "suspect"):
            for name, report in record.report.services.items():
                by_service.setdefault(name, []).append(report)
    return [_service(name, reports, recent) for name, reports in sorted(by_service.items())]


def _service(name: str, reports: list[ServiceReport], recent: Counts) -> ServiceRow:
    lookups = sum(one.requests_per_s for one in reports if one.hit_ratio is not None)
    hits = sum(one.requests_per_s * one.hit_ratio for one in reports if one.hit_ratio is not None)
    return {
        "name": name,
        "requests_per_s": round(sum(one.requests_per_s for one in reports), 2),
        "errors_per_s": round(sum(one.errors_per_s for one in reports), 2),
        "in_flight": sum(one.in_flight for one in reports),
        "queue": sum(one.queue for one in reports),
        "agents": len(reports),
        "agents_missing_endpoints": sum(one.endpoints_up < one.endpoints for one in reports),
        "hit_ratio": round(hits / lookups, 4) if lookups else None,
        "p50_ms": finite(recent.quantile_ms("latency", 0.5, name)),
        "p99_ms": finite(recent.quantile_ms("latency", 0.99, name)),
    }


def agent(record: AgentRecord, phase: Phase, now: float) -> AgentRow:
    """Build an agent's overview row. `phase` is that of its replica."""
    report = record.report
    current = report if record.state == "alive" else AgentReport()  # a silent agent's last measurements are not current
    vitals, state = current.vitals, report.state
    return {
        "id": record.id,
        "region": record.region,
        "zone": record.zone,
        "version": record.version,
        "state": "draining" if phase == "terminating" and record.state == "alive" else record.state,
        "ready": phase == "ready" and current.state is not None,
        "reason": (state.why if state is not None else "") or _NOT_READY.get(phase, ""),
        "silent_s": round(max(now - record.heard_at, 0.0), 1),
        "started_at": record.started_at,
        "cpu": vitals.cpu if vitals is not None else None,
        "memory": vitals.memory if vitals is not None else None,
        "process_cpu": vitals.process_cpu if vitals is not None else None,
        "process_memory_bytes": vitals.process_memory_bytes if vitals is not None else None,
        "ingress_per_s": round(current.services.get("application", ServiceReport()).requests_per_s, 1),
        "loop_lag_ms": vitals.loop_lag_ms if vitals is not None else None,
        "requests_per_s": round(sum(stats.requests_per_s for stats in current.services.values()), 1),
        "config": report.config.hash if report.config is not None else "",
    }
