"""Fleet-wide measurements from the coordinator's API."""

import math
import os
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any, Final

from pilotfish.address import Address, find_admin
from pilotfish.admin import Admin
from pilotfish.credentials import Credentials
from pilotfish.distributed.overview import Metrics, percent

COORDINATOR_VARIABLE: Final = "PILOTFISH_COORDINATOR"
COORDINATOR_DEFAULT: Final = "127.0.0.1:15040"


def find_coordinator(given: str | None, agent_settings: Mapping[str, Any]) -> Address | None:
    """The default address applies only if the agent's own coordinators are on this machine. Raises ValueError."""
    coordinators = (agent_settings.get("control") or {}).get("coordinators", ())
    is_local = bool(coordinators) and all(address.startswith("127.0.0.1:") for address in coordinators)
    text = given or os.environ.get(COORDINATOR_VARIABLE, "").partition(",")[0].strip() or (COORDINATOR_DEFAULT if is_local else "")
    if not text:
        return None
    try:
        return find_admin(text)
    except ValueError:
        raise ValueError(f"coordinator: found {text!r}, expected host:port or http(s)://host:port") from None


class Fleet(Admin):
    def __init__(self, address: Address, timeout_s: float) -> None:
        super().__init__(address, timeout_s, Credentials(token=os.environ.get("PILOTFISH_TOKEN", "")))

    async def measure(self) -> Metrics:
        """Raises SidecarError."""
        metrics, _ = await self.assess()
        return metrics

    async def assess(self) -> tuple[Metrics, dict[str, Any]]:
        """Return the fleet's metrics, and the overview's fields on its health. Raises SidecarError."""
        overview = await self.get("/v1/overview", None, self.timeout_s)
        if "health" not in overview:
            replicas = await self.get("/v1/replication", None, self.timeout_s)
            return _legacy_metrics(overview, replicas), {}
        health = overview["health"]
        fleet, *others = health["scopes"]
        return _metrics(fleet["readings"]), {
            "fleet_status": health["status"],
            "component_health": {one["name"]: one for one in health["components"]},
            "regions": {one["name"]: _metrics(one["readings"]) for one in others if one["kind"] == "region"},
            "missed_targets": health["missed_targets"],
        }


def _metrics(readings: Mapping[str, Any]) -> Metrics:
    values = {name: math.inf if one["overflow"] else one["value"] for name, one in readings.items()}
    availability = values["availability"]
    return {
        "global_latency_p99": values["latency_ms"],
        "system_availability": availability,
        "failure_rate": None if availability is None else percent(100 - availability, 100),
        "cache_hit_rate": values["cache_hit_rate"],
        "replication_lag_ms": values["replication_lag_ms"],
        "consensus_latency_ms": values["consensus_latency_ms"],
    }


def _legacy_metrics(overview: Mapping[str, Any], replicas: Sequence[Mapping[str, Any]]) -> Metrics:
    """Derive the metrics for a coordinator up to 0.6, which does not compute them."""
    services = overview["services"]
    requests = sum(service["requests_per_s"] for service in services)
    failures = sum(service["errors_per_s"] for service in services)
    lookups = Counter(overview["caching"]["responses"]) + Counter(overview["caching"]["objects"])
    # A p99 beyond the histogram's last bound is null.
    latencies = [service["p99_ms"] or math.inf for service in services if service["p50_ms"] is not None]
    return {
        "global_latency_p99": max(latencies, default=None),
        "system_availability": percent(requests - failures, requests),
        "failure_rate": percent(failures, requests),
        "cache_hit_rate": percent(lookups.total() - lookups["miss"], lookups.total()),
        "replication_lag_ms": max((replica["lag_ms"] for replica in replicas if replica["lag_ms"] is not None), default=None),
    }
