"""Counters behind a tier's metrics."""

from typing import Final

from agent.core.histogram import Histogram

LATENCY_BOUNDS_S: Final = (0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0)


class TierStats:
    """Counters since the start."""

    def __init__(self) -> None:
        self.operations: dict[tuple[str, str], int] = {}
        """Counts by (operation, outcome). Each key of a batch counts separately."""
        self.errors: dict[str, int] = {}
        """By TierError's reason."""
        self.latency = Histogram(LATENCY_BOUNDS_S)
        """Latency of the calls that received a reply."""

    def count(self, operation: str, outcome: str) -> None:
        key = (operation, outcome)
        self.operations[key] = self.operations.get(key, 0) + 1

    def fail(self, operation: str, reason: str) -> None:
        self.count(operation, "error")
        self.errors[reason] = self.errors.get(reason, 0) + 1
