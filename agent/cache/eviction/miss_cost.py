"""The cost of a cache miss, which is the unit of `Node.cost`."""

from typing import Final

BASE_MS: Final = 5.0
"""Fixed cost of any fetch (a connection and CPU on both sides). It also keeps millisecond noise in fast upstreams from deciding
evictions.
"""
FETCH_S_MAX: Final = 30.0


def weighted_cost(fetch_s: float, weight: float = 1.0) -> float:
    """Return the miss cost of an item that took `fetch_s` to fetch, scaled by its data type's `weight`.

    Costs are comparable only within one cache.
    """
    fetch_s = min(max(fetch_s, 0.0), FETCH_S_MAX)
    return (BASE_MS + 1000.0 * fetch_s) * (weight if weight > 0.0 else 1.0)
