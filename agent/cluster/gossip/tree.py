"""The broadcast tree for invalidations, which every member computes locally.

Members sorted by name, starting at the origin, form a heap: position p sends to its children from `fanout` * p + 1. Each member
receives one copy, and the work rotates with the origin. Membership's broadcast covers packet loss and differing member lists, as in
Plumtree (Leitão et al. 2007).
"""

from bisect import bisect_left
from collections.abc import Sequence


def children(name: str, origin: str, others: Sequence[str], fanout: int) -> list[str] | None:
    """Return the children of `name`, given the other live members in sorted order. Return None if the origin is not live."""
    own = bisect_left(others, name)
    root = own
    if origin != name:
        root = bisect_left(others, origin)
        if root == len(others) or others[root] != origin:
            return None
        root += root >= own
    size = len(others) + 1
    first = fanout * ((own - root) % size) + 1
    positions = ((root + rank) % size for rank in range(first, min(first + fanout, size)))
    return [others[position - (position > own)] for position in positions]
