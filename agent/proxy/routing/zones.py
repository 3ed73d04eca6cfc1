"""Groups endpoints by locality: the agent's zone, its region, then other regions by latency."""

from math import log2
from typing import Final

from agent.proxy.routing.endpoint import Endpoint

FARTHEST: Final = 99
"""The class of a region with unknown latency."""
_MIN_S: Final = 0.002
OVERPROVISION: Final = 1.4
"""A locality keeps all its traffic while its usable fraction times this is at least 1 (Envoy's overprovisioning factor)."""


def latency_class(seconds: float) -> int:
    """Return the latency's power-of-two class (up to 2 ms, 4 ms, 8 ms, …), so that similarly distant regions share spillover."""
    return max(int(log2(seconds / _MIN_S)) + 1, 0) if seconds > _MIN_S else 0


def foreign_region(endpoint: Endpoint, region: str) -> str:
    """Return the endpoint's region, or an empty string if it counts as the agent's own."""
    return endpoint.region if region and endpoint.region != region else ""


def kept_share(usable: int, count: int) -> float:
    """Return the share of its traffic that a locality with that many usable endpoints keeps."""
    return min(1.0, OVERPROVISION * usable / count) if count else 0.0


def ring_shares(rings: list[list[Endpoint]]) -> list[float]:
    """Return the share that each of `rings_of` keeps of the traffic that reaches it.

    A region keeps everything while it lacks only one endpoint: a rolling update must not send requests abroad.
    """
    counts = [sum([1 for endpoint in ring if endpoint.usable]) for ring in rings]
    shares = [kept_share(usable, len(ring)) for usable, ring in zip(counts, rings, strict=True)]
    if len(rings) <= 2:
        return shares
    usable, count = counts[0] + counts[1], len(rings[0]) + len(rings[1])
    if usable > 0 and (usable >= count - 1 or kept_share(usable, count) >= 1.0):
        shares[1 if counts[1] > 0 else 0] = 1.0
    for index in range(2, len(rings)):
        if counts[index] > 0 and counts[index] >= len(rings[index]) - 1:
            shares[index] = 1.0
    return shares


def rings_of(endpoints: list[Endpoint], zone: str, region: str, distances: dict[str, int]) -> list[list[Endpoint]]:
    """Group endpoints into the agent's zone, the rest of its region, then other regions by latency class.

    The first two groups are always present; the first is empty without a zone. An endpoint without a region counts as local.
    """
    near: list[Endpoint] = []
    same: list[Endpoint] = []
    others: dict[int, list[Endpoint]] = {}
    for endpoint in endpoints:
        if foreign_region(endpoint, region):
            others.setdefault(distances.get(endpoint.region, FARTHEST), []).append(endpoint)
        elif zone and endpoint.zone == zone:
            near.append(endpoint)
        else:
            same.append(endpoint)
    return [near, same] + [others[distance] for distance in sorted(others)]
