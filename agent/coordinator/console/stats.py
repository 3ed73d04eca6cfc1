"""Aggregates agent reports into fleet-wide statistics."""

from collections import deque
from collections.abc import Collection
from typing import Any, Final

from agent.coordinator.console.overview import AgentRow, ServiceRow
from agent.coordinator.record import AgentRecord
from agent.core.histogram import quantile_ms

WINDOW_S: Final = 30.0
"""Approximate window for latency quantiles."""
INTERVAL_MIN_S: Final = 1.0
Row = dict[str, Any]


class Latencies:
    """Quantiles over the last 30 s, from cumulative counts that fall only when an agent restarts.

    A sample is taken with each query, so the first queries cover the time since the agents started.
    `bounds_s` holds the buckets' upper bounds.
    """

    def __init__(self, bounds_s: tuple[float, ...]) -> None:
        self._bounds_s = bounds_s
        self.buckets = len(bounds_s) + 1
        self._past: dict[str, deque[tuple[float, list[int]]]] = {}

    def quantiles_ms(self, service: str, sums: list[int], now: float) -> tuple[float | None, float | None]:
        """Return upper bounds for p50 and p99. Each is None without data, or if it lies beyond the last bucket bound."""
        past = self._past.setdefault(service, deque([(now, [0] * self.buckets)]))
        while len(past) > 1 and now - past[1][0] >= WINDOW_S:
            past.popleft()
        window = [max(new - old, 0) for new, old in zip(sums, past[0][1], strict=True)]
        if len(past) == 1 or now - past[-1][0] >= INTERVAL_MIN_S:
            past.append((now, sums))
        return quantile_ms(self._bounds_s, window, 0.5), quantile_ms(self._bounds_s, window, 0.99)

    def keep(self, services: Collection[str]) -> None:
        """Drop the history of all other services."""
        self._past = {name: past for name, past in self._past.items() if name in services}


def services(agents: Collection[AgentRecord], latencies: Latencies, now: float) -> list[ServiceRow]:
    """Return one row per service reported by a live agent."""
    rows: dict[str, Row] = {}
    sums: dict[str, list[int]] = {}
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
            latency = stats.get("latency", ())
            known = sums.setdefault(name, [0] * latencies.buckets)
            if len(latency) == latencies.buckets:  # other agent versions may use different buckets
                sums[name] = [old + new for old, new in zip(known, latency, strict=True)]
    latencies.keep(rows)
    return [_service(name, row, latencies.quantiles_ms(name, sums[name], now)) for name, row in sorted(rows.items())]


_SUMMED: Final = ("requests_per_s", "errors_per_s", "in_flight", "queue")


def _service(name: str, row: Row, quantiles: tuple[float | None, float | None]) -> ServiceRow:
    lookups, hits = row["asked_per_s"], row["answered_per_s"]
    return {
        "name": name,
        "requests_per_s": round(row["requests_per_s"], 2),
        "errors_per_s": round(row["errors_per_s"], 2),
        "in_flight": round(row["in_flight"], 2),
        "queue": round(row["queue"], 2),
        "agents": row["agents"],
        "short": row["short"],
        "hit_ratio": round(hits / lookups, 4) if lookups else None,
        "p50_ms": quantiles[0],
        "p99_ms": quantiles[1],
    }


def agent(record: AgentRecord, now: float) -> AgentRow:
    """Build an agent's overview row."""
    vitals, state, config, rows = (record.sections.get(name, {}) for name in ("vitals", "state", "config", "services"))
    return {
        "id": record.id,
        "region": record.region,
        "zone": record.zone,
        "version": record.version,
        "state": "draining" if record.draining and record.state == "alive" else record.state,
        "ready": bool(state.get("ready", False)),
        "why": str(state.get("why", "")),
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
