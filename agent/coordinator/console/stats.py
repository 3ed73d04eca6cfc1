"""Aggregates agent reports into fleet-wide statistics."""

from collections.abc import Collection
from typing import Any, Final

from agent.coordinator.console.overview import AgentRow, ServiceRow
from agent.coordinator.console.targets import finite
from agent.coordinator.console.traffic import Counts
from agent.coordinator.record import AgentRecord
from agent.coordinator.workloads.replica import Phase

Row = dict[str, Any]
_NOT_READY: Final = {"starting": "the application is starting", "unready": "the application is not ready"}


def services(agents: Collection[AgentRecord], recent: Counts) -> list[ServiceRow]:
    """Return one row per service reported by a live agent."""
    rows: dict[str, Row] = {}
    for record in agents:
        if record.state not in ("alive", "suspect"):
            continue
        for name, stats in record.sections.get("services", {}).items():
            row = rows.setdefault(name, dict.fromkeys(_SUMMED, 0) | {"agents": 0, "answered_per_s": 0.0, "asked_per_s": 0.0, "short": 0})
            row["agents"] += 1
            for field in _SUMMED:
                row[field] += stats.get(field) or 0
            if stats.get("hit_ratio") is not None:
                row["asked_per_s"] += stats["requests_per_s"]
                row["answered_per_s"] += stats["requests_per_s"] * stats["hit_ratio"]
            row["short"] += stats.get("endpoints_up", 0) < stats.get("endpoints", 0)
    return [_service(name, row, recent) for name, row in sorted(rows.items())]


_SUMMED: Final = ("requests_per_s", "errors_per_s", "in_flight", "queue")


def _service(name: str, row: Row, recent: Counts) -> ServiceRow:
    lookups, hits = row["asked_per_s"], row["answered_per_s"]
    return {
        "name": name,
        "requests_per_s": round(row["requests_per_s"], 2),
        "errors_per_s": round(row["errors_per_s"], 2),
        "in_flight": round(row["in_flight"], 2),
        "queue": round(row["queue"], 2),
        "agents": row["agents"],
        "agents_missing_endpoints": row["short"],
        "hit_ratio": round(hits / lookups, 4) if lookups else None,
        "p50_ms": finite(recent.quantile_ms("latency", 0.5, name)),
        "p99_ms": finite(recent.quantile_ms("latency", 0.99, name)),
    }


def agent(record: AgentRecord, phase: Phase, now: float) -> AgentRow:
    """Build an agent's overview row. `phase` is that of its replica."""
    vitals, state, config, rows = (record.sections.get(name, {}) for name in ("vitals", "state", "config", "services"))
    return {
        "id": record.id,
        "region": record.region,
        "zone": record.zone,
        "version": record.version,
        "state": "draining" if phase == "terminating" and record.state == "alive" else record.state,
        "ready": phase == "ready" and bool(state),
        "reason": str(state.get("why") or _NOT_READY.get(phase, "")),
        "silent_s": round(max(now - record.heard_at, 0.0), 1),
        "started_at": record.started_at,
        "cpu": vitals.get("cpu"),
        "memory": vitals.get("memory"),
        "process_cpu": vitals.get("process_cpu"),
        "process_memory_bytes": vitals.get("process_memory_bytes"),
        "ingress_per_s": round(rows.get("application", {}).get("requests_per_s") or 0.0, 1),
        "loop_lag_ms": vitals.get("loop_lag_ms"),
        "requests_per_s": round(sum(stats.get("requests_per_s") or 0.0 for stats in rows.values()), 1),
        "config": str(config.get("hash", "")),
    }
