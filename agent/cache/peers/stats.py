"""Counters of the peer cache."""

from typing import Final

from agent.cache.peers.core.messages import OUTCOMES, PeerResponse
from agent.core.histogram import Histogram

BOUNDS_S: Final = (0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0)


class PeerCacheStats:
    """Cumulative statistics of requests to peers."""

    def __init__(self) -> None:
        self.requests: dict[tuple[int, str], int] = {}
        """Counts by (kind, outcome or failure reason)."""
        self.latency: dict[int, Histogram] = {}
        """Latency of answered requests by kind. FILL includes the wait for the lease holder."""
        self.bytes_in = 0
        self.bytes_out = 0

    def count_request(self, kind: int, outcome: str) -> None:
        self.requests[kind, outcome] = self.requests.get((kind, outcome), 0) + 1

    def answered(self, kind: int, response: PeerResponse, seconds: float) -> None:
        self.count_request(kind, OUTCOMES[response.outcome])
        self.bytes_in += len(response.body)
        histogram = self.latency.get(kind)
        if histogram is None:
            histogram = self.latency[kind] = Histogram(BOUNDS_S)
        histogram.add(seconds)
