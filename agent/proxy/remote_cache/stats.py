"""Counters behind the remote cache's metrics."""

from typing import Final

from agent.core.histogram import Histogram

BOUNDS_S: Final = (0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0)


class RemoteCacheStats:
    """Totals since the agent started."""

    def __init__(self) -> None:
        self.searches: dict[tuple[str, str], Histogram] = {}
        """Lookup latency by service and result: the layer that had the response, or `upstream`."""
        self.bytes_in = 0
        self.void = 0
        """Copies rejected because a purge invalidated them."""
        self.unreadable = 0
        self.written: dict[tuple[str, str], int] = {}
        """Writes by layer and outcome."""
        self.write_drops = 0
        self.down = 0
        """Lookups that fell back to a concurrency-limited upstream fetch because a layer was down."""
        self.cap_waits = 0
        self.faults = 0

    def searched(self, service: str, layer: str, seconds: float) -> None:
        waits = self.searches.get((service, layer))
        if waits is None:
            waits = self.searches[service, layer] = Histogram(BOUNDS_S)
        waits.add(seconds)

    def wrote(self, layer: str, outcome: str) -> None:
        self.written[layer, outcome] = self.written.get((layer, outcome), 0) + 1
