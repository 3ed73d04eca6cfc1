"""Fleet-wide measurements from the coordinator's API."""

import math
import os
from collections.abc import Mapping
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
