"""What it is worth to have something cached: the unit of `Node.cost`."""

from typing import Final

BASE_MS: Final = 5.0
"""What any fetch costs besides waiting (a connection, work on both sides). It also keeps the noise of fast upstreams, one
millisecond or three, from deciding what stays."""
FETCH_S_MAX: Final = 30.0


def worth(fetch_s: float, weight: float = 1.0) -> float:
    """Of something that took `fetch_s` seconds to fetch; `weight` is that of its kind of data, 1 where none is known. The value
    has a meaning only beside others of the same cache."""
    fetch_s = min(max(fetch_s, 0.0), FETCH_S_MAX)
    return (BASE_MS + 1000.0 * fetch_s) * (weight if weight > 0.0 else 1.0)
