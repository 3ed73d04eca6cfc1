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
        overview = await self.get("/v1/overview", None, self.timeout_s)
        replicas = await self.get("/v1/replication", None, self.timeout_s)
        return _metrics(overview, replicas)


def _metrics(overview: Mapping[str, Any], replicas: Sequence[Mapping[str, Any]]) -> Metrics:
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
