"""The broadcast tree for invalidations, which every member computes locally.

Members sorted by name, starting at the origin, form a heap: position p sends to its children from `fanout` * p + 1. Each member
receives one copy, and the work rotates with the origin. Membership's broadcast covers packet loss and differing member lists, as in
Plumtree (Leitão et al. 2007).
"""

from bisect import bisect_left
from collections.abc import Sequence


def children(name: str, origin: str, others: Sequence[str], fanout: int) -> list[str] | None:
    """Whom `name` tells. `others`: the live members but for `name`, sorted. None: the origin is none of them, and there is no tree."""
    own = bisect_left(others, name)
    root = own
    if origin != name:
        root = bisect_left(others, origin)
        if root == len(others) or others[root] != origin:
            return None
        root += root >= own
    size = len(others) + 1
    first = fanout * ((own - root) % size) + 1
    places = ((root + rank) % size for rank in range(first, min(first + fanout, size)))
    return [others[place - (place > own)] for place in places]
