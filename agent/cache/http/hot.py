"""Finds the most requested entries for the digest sent to peers. The work is bounded and runs off the request path."""

from heapq import nlargest
from typing import Final

from agent.cache.eviction.base import Node, Policy
from agent.cache.http.entry import Entry
from agent.cache.http.store import CacheStore

SCANNED_MAX: Final = 4_096
"""Maximum entries examined, which takes about 0.5 ms. The eviction order indicates where the hot ones are."""
HITS_MIN: Final = 2
"""A single hit is not evidence that an entry is hot."""


def hottest(store: CacheStore, now: float, limit: int) -> list[bytes]:
    """Return up to `limit` keys of reused responses that are fresh at wall time `now`, by descending hit rate."""
    found: dict[bytes, float] = {}
    for node in likely(store.policy, SCANNED_MAX):
        if isinstance(node, Entry) and node.hits >= HITS_MIN and node.first < 0 and now < node.fresh_until:
            found[node.key] = max(found.get(node.key, 0.0), node.hits / max(now - node.stored_at, 1.0))
    return nlargest(limit, found, key=lambda key: (found[key], key))


def likely(policy: Policy, limit: int) -> list[Node]:
    """Return up to `limit` nodes that are likely to be hot. A small cache may yield duplicates."""
    found: list[Node] = []
    lists = policy.lists()
    # FIFO queues reorder only on eviction, so hot entries may also be at the oldest end.
    for left, oldest_first in ((limit * 3 // 4, False), (limit // 4, True)):
        for nodes in lists:
            node = nodes.oldest if oldest_first else nodes.newest
            while node is not None and left:
                left -= 1
                found.append(node)
                node = node.before if oldest_first else node.after
    return found
