"""Counters and histograms of the replica host."""

from typing import Final

from agent.core.histogram import Histogram

BOUNDS_S: Final[tuple[float, ...]] = (0.0005, 0.001, 0.002, 0.003, 0.005, 0.0075, 0.01, 0.015, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0)
SIZES: Final[tuple[int, ...]] = (1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1024)


class HostStats:
    """Of one host since its start."""

    def __init__(self) -> None:
        self.commit_s = Histogram(BOUNDS_S)
        """From the proposal to the outcome, of commands proposed here."""
        self.batch = Histogram(tuple(float(size) for size in SIZES))
        """Commands of one turn."""
        self.fsync_s = Histogram(BOUNDS_S)
        self.elections = 0
        """Times that this member stood for election."""
        self.proposed = 0
        self.fast_s = Histogram(BOUNDS_S)
        """From the proposal to the answer, of commands that were answered before they were committed."""
        self.refused: dict[str, int] = {}
        self.applied = 0
        self.reads = 0
        """Reads that were made ready."""
        self.faults = 0
        """Times that who was told an outcome raised: each is a bug."""
        self.snapshots = 0
        self.snapshots_installed = 0
        self.undecodable = 0
        """Messages of members that no core can read."""
        self.strangers = 0
        """Messages of whom the group does not know, or for a member that is not here any more."""

    def refuse(self, reason: str) -> None:
        self.refused[reason] = self.refused.get(reason, 0) + 1
