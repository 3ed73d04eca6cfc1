"""Counters of the peer cache."""

from typing import Final

from agent.core.histogram import Histogram
from agent.core.peer_cache.messages import OUTCOMES, PeerResponse

BOUNDS_S: Final = (0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0)


class PeerCacheStats:
    """Questions to peers since the start."""

    def __init__(self) -> None:
        self.asks: dict[tuple[int, str], int] = {}
        """By kind, and the outcome or why there was no answer."""
        self.latency: dict[int, Histogram] = {}
        """By kind, of those that were answered; a FILL's with what it waited."""
        self.bytes_in = 0
        self.bytes_out = 0

    def asked(self, kind: int, outcome: str) -> None:
        self.asks[kind, outcome] = self.asks.get((kind, outcome), 0) + 1

    def answered(self, kind: int, answer: PeerResponse, seconds: float) -> None:
        self.asked(kind, OUTCOMES[answer.outcome])
        self.bytes_in += len(answer.body)
        histogram = self.latency.get(kind)
        if histogram is None:
            histogram = self.latency[kind] = Histogram(BOUNDS_S)
        histogram.add(seconds)
