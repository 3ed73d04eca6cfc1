"""Counters behind the remote cache's metrics."""

from typing import Final

from agent.core.histogram import Histogram

BOUNDS_S: Final = (0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0)


class RemoteCacheStats:
    """Since the start."""

    def __init__(self) -> None:
        self.searches: dict[tuple[str, str], Histogram] = {}
        """By service and where it ended: a layer that had the response, or `upstream`."""
        self.bytes_in = 0
        self.void = 0
        """Copies that a purge had made worthless."""
        self.unreadable = 0
        self.written: dict[tuple[str, str], int] = {}
        """By layer and outcome."""
        self.write_drops = 0
        self.down = 0
        """Searches whose layers did not answer, so that the upstream was asked under the cap."""
        self.cap_waits = 0
        self.faults = 0

    def searched(self, service: str, where: str, seconds: float) -> None:
        waits = self.searches.get((service, where))
        if waits is None:
            waits = self.searches[service, where] = Histogram(BOUNDS_S)
        waits.add(seconds)

    def wrote(self, layer: str, outcome: str) -> None:
        self.written[layer, outcome] = self.written.get((layer, outcome), 0) + 1
