"""Counters and histograms of the replica host."""

from typing import Final

from agent.core.histogram import Histogram

BOUNDS_S: Final[tuple[float, ...]] = (0.0005, 0.001, 0.002, 0.003, 0.005, 0.0075, 0.01, 0.015, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0)
SIZES: Final[tuple[int, ...]] = (1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1024)


class HostStats:
    """Cumulative statistics of one replica host."""

    def __init__(self) -> None:
        self.commit_s = Histogram(BOUNDS_S)
        """Latency from submission to outcome of locally proposed commands."""
        self.batch = Histogram(tuple(float(size) for size in SIZES))
        """Commands proposed per event-loop iteration."""
        self.elections = 0
        """Elections started by this member."""
        self.proposed = 0
        self.fast_s = Histogram(BOUNDS_S)
        """Latency of commands acknowledged on the fast path."""
        self.refused: dict[str, int] = {}
        self.applied = 0
        self.reads = 0
        """Reads confirmed by the core."""
        self.faults = 0
        """Exceptions raised by callbacks. Each indicates a bug."""
        self.snapshots = 0
        self.snapshots_installed = 0

    def refuse(self, reason: str) -> None:
        self.refused[reason] = self.refused.get(reason, 0) + 1
