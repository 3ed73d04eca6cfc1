"""Eviction policies, one per module. All implement `base.Policy`."""

from agent.cache.eviction.adaptive import Adaptive
from agent.cache.eviction.base import Node, Policy
from agent.cache.eviction.lru import Lru
from agent.cache.eviction.s3fifo import S3Fifo

NAMES = ("adaptive", "s3fifo", "lru")


def make_policy(name: str, capacity: int) -> Policy:
    """The policy of that name for a cache of `capacity` (in the unit of the nodes' sizes)."""
    if name == "adaptive":
        return Adaptive(capacity)
    if name == "lru":
        return Lru(capacity)
    if name == "s3fifo":
        return S3Fifo(capacity)
    raise ValueError(f"no eviction policy {name!r}; there are {', '.join(NAMES)}")


__all__ = ["NAMES", "Adaptive", "Lru", "Node", "Policy", "S3Fifo", "make_policy"]
