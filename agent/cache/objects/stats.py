"""Counters behind the object cache's metrics."""

from typing import Final

from agent.core.histogram import Histogram

BOUNDS_S: Final[tuple[float, ...]] = (0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0)
SMOOTHING: Final = 0.05


class NamespaceStats:
    """Counters for one configured namespace, or for all unconfigured ones."""

    def __init__(self, data_type: str) -> None:
        self.data_type = data_type
        self.reads: dict[str, int] = {}
        """Reads by serving layer, or `miss`."""
        self.read_bytes = 0
        """Total value bytes served."""
        self.writes = 0
        self.write_bytes = 0
        self.deletes = 0
        self.negative = 0
        """Reads served from a negative cache entry."""

    def read(self, layer: str, size: int) -> None:
        self.reads[layer] = self.reads.get(layer, 0) + 1
        self.read_bytes += size


class ObjectStats:
    def __init__(self) -> None:
        self.spaces: dict[str, NamespaceStats] = {}
        self.seconds: dict[str, Histogram] = {}
        """Read latency by serving layer. One in 64 L1 hits is measured."""
        self.latest_s: dict[str, float] = {}
        """Moving average of the read latency by layer."""
        self.joined = 0
        """Reads coalesced with an identical in-flight read."""
        self.fills = 0
        """Fills stored under a valid lease."""
        self.fills_invalidated = 0
        """Fills rejected because the lease expired or a write invalidated it."""
        self.waits = 0
        """Requests that waited for another caller's load."""
        self.waits_over = 0
        """Waits that timed out."""
        self.promoted = 0
        """Frequently read objects copied from L3 to L2."""
        self.demoted = 0
        """Frequently read objects copied to L2 on eviction from L1."""
        self.malformed = 0
        """Malformed records found in a tier."""
        self.superseded = 0
        """Writes that met a newer record in a tier and were restamped or abandoned."""
        self.hot = 0
        """Keys that are hot now (`hot.py`)."""
        self.hot_fetches = dict.fromkeys(("pulled", "renewed", "copied", "failed"), 0)
        """Hot object fetches by result: newly loaded, refreshed, read from a replica key, or failed."""
        self.writes_degraded = 0
        """Write-through writes that a tier failed and that were queued for retry."""
        self.writes_lost = 0
        """Writes dropped because the queue was full or they expired in it."""

    def space(self, label: str, data_type: str) -> NamespaceStats:
        found = self.spaces.get(label)
        if found is None:
            found = self.spaces[label] = NamespaceStats(data_type)
        return found

    def observe_latency(self, layer: str, seconds: float) -> None:
        histogram = self.seconds.get(layer)
        if histogram is None:
            histogram = self.seconds[layer] = Histogram(BOUNDS_S)
        histogram.add(seconds)
        latest_s = self.latest_s.get(layer, seconds)
        self.latest_s[layer] = latest_s + (seconds - latest_s) * SMOOTHING


class CoherenceStats:
    """Invalidation counters by channel: `tracking`, `gossip` or `stream`."""

    def __init__(self) -> None:
        self.sent: dict[str, int] = {}
        self.received: dict[str, int] = {}
        self.lags: dict[str, Histogram] = {}
        """Delay from a write's stamp to receipt of its invalidation, across the two agents' wall clocks."""
        self.doubted = 0
        """Objects marked for revalidation because invalidations may have been missed."""
        self.malformed = 0

    def count_sent(self, way: str) -> None:
        self.sent[way] = self.sent.get(way, 0) + 1

    def count_received(self, way: str) -> None:
        self.received[way] = self.received.get(way, 0) + 1

    def lag(self, way: str, seconds: float) -> None:
        histogram = self.lags.get(way)
        if histogram is None:
            histogram = self.lags[way] = Histogram(BOUNDS_S)
        histogram.add(seconds)
