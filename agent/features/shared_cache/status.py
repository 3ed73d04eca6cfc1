"""The response of `GET /cluster/cache`."""

from typing import TypedDict

from agent.core.statuses import BreakerState
from agent.core.units import Count


class RingStatus(TypedDict):
    members: list[str]
    view: str
    shares: dict[str, float]


class CachePeer(TypedDict):
    address: str
    connected: bool
    breaker: BreakerState


class WarmUpStatus(TypedDict):
    outcome: str
    entries: Count
    bytes: Count
    peers: list[str]
    seconds: float


class SharedCacheStatus(TypedDict):
    spaces: dict[str, RingStatus]
    peers: dict[str, CachePeer]
    owner: str
    warm: WarmUpStatus | None
