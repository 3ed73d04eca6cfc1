"""Compares the fleet's or the agent's measurements with the configured performance targets."""

import math
from collections import Counter
from collections.abc import Mapping
from typing import Any, Final

TARGETS: Final = {
    "max_latency_ms": "global_latency_p99",
    "min_availability": "system_availability",
    "max_failure_rate": "failure_rate",
    "target_cache_hit_rate": "cache_hit_rate",
    "max_replication_lag_ms": "replication_lag_ms",
}
"""The metric that each target bounds. Rates are percentages."""
_HTTP_HITS: Final = ("hit", "stale", "shared")
_HTTP_MISSES: Final = ("miss", "revalidated")

Metrics = dict[str, float | None]


def overview(
    status: Mapping[str, Any], ready: bool, targets: Mapping[str, float], fleet: Metrics | None = None, calls: Metrics | None = None
) -> dict[str, Any]:
    """`status` is the agent's `GET /status`, or empty if it is unreachable. `fleet` replaces its measurements, and `calls` some."""
    metrics = fleet or _measure(status) | (calls or {})
    results = {name: _compare(name, target, metrics[TARGETS[name]]) for name, target in targets.items()}
    partitioned = any(not replica["reachable"] for replica in (status.get("documents") or {}).get("replicas", ()))
    degraded = partitioned or any(result["met"] is False for result in results.values())
    return {
        "system_status": "unavailable" if not ready else "degraded" if degraded else "healthy",
        "scope": "fleet" if fleet else "agent",
        "system_metrics": metrics,
        "no_data_yet": [name for name, value in metrics.items() if value is None],
        "performance_targets": results,
    }


def _compare(name: str, target: float, measured: float | None) -> dict[str, float | bool | None]:
    met = None
    if measured is not None:
        met = measured <= target if name.startswith("max_") else measured >= target
    return {"target": target, "measured": measured, "met": met}


def _measure(status: Mapping[str, Any]) -> Metrics:
    services = [service for service in status.get("services", {}).values() if service["requests"]]
    requests = sum(service["requests"] for service in services)
    failures = sum(service["failed"] for service in services)
    outcomes: Counter[str] = sum((Counter(service["outcomes"]) for service in services), Counter())
    reads: Counter[str] = Counter((status.get("objects") or {}).get("reads", {}))
    hits = reads.total() - reads["miss"] + sum(outcomes[name] for name in _HTTP_HITS)
    misses = reads["miss"] + sum(outcomes[name] for name in _HTTP_MISSES)
    return {
        "global_latency_p99": max((service["p99_ms_at_most"] or math.inf for service in services), default=None),
        "system_availability": percent(requests - failures, requests),
        "failure_rate": percent(failures, requests),
        "cache_hit_rate": percent(hits, hits + misses),
        "replication_lag_ms": (status.get("documents") or {}).get("lag_ms"),
    }


def percent(part: float, whole: float) -> float | None:
    """Rounded, because rates are floats, and all of one would be 99.99999999999999%."""
    return round(100 * part / whole, 9) if whole else None
