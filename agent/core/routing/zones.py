"""Groups endpoints by locality: the agent's zone, its region, then other regions by latency."""

from math import log2
from typing import Final

from agent.core.routing.endpoint import Endpoint

FARTHEST: Final = 99
"""The class of a region with unknown latency."""
_MIN_S: Final = 0.002


def latency_class(seconds: float) -> int:
    """Return the latency's power-of-two class (up to 2 ms, 4 ms, 8 ms, …), so that similarly distant regions share spillover."""
    return max(int(log2(seconds / _MIN_S)) + 1, 0) if seconds > _MIN_S else 0


def rings_of(endpoints: list[Endpoint], zone: str, region: str, distances: dict[str, int]) -> list[list[Endpoint]]:
    """Group endpoints into the agent's zone, the rest of its region, then other regions by latency class.

    The first two groups are always present; the first is empty without a zone. An endpoint without a region counts as local.
    """
    near: list[Endpoint] = []
    same: list[Endpoint] = []
    others: dict[int, list[Endpoint]] = {}
    for endpoint in endpoints:
        if endpoint.region and region and endpoint.region != region:
            others.setdefault(distances.get(endpoint.region, FARTHEST), []).append(endpoint)
        elif zone and endpoint.zone == zone:
            near.append(endpoint)
        else:
            same.append(endpoint)
    return [near, same] + [others[distance] for distance in sorted(others)]
