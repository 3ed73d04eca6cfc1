"""Counters behind the object cache's metrics."""

from typing import Final

from agent.core.histogram import Histogram

BOUNDS_S: Final = (0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0)
SMOOTHING: Final = 0.05


class NamespaceStats:
    """Of one namespace that is configured, or of all that are not."""

    def __init__(self, data_type: str) -> None:
        self.data_type = data_type
        self.reads: dict[str, int] = {}
        """By the layer that served; `miss`: none did."""
        self.read_bytes = 0
        """Octets of the values served."""
        self.writes = 0
        self.write_bytes = 0
        self.deletes = 0
        self.negative = 0
        """Reads that were answered with what is known not to be there."""

    def read(self, layer: str, size: int) -> None:
        self.reads[layer] = self.reads.get(layer, 0) + 1
        self.read_bytes += size


class ObjectStats:
    def __init__(self) -> None:
        self.spaces: dict[str, NamespaceStats] = {}
        self.seconds: dict[str, Histogram] = {}
        """By layer: what a read took that it served. Of L1 one in 64 is measured."""
        self.latest_s: dict[str, float] = {}
        """The same of late, on the average."""
        self.joined = 0
        """Reads that waited for the same read of another request."""
        self.fills = 0
        """Loads that were stored by who had the lease."""
        self.fills_void = 0
        """Loads that were not: the lease had ended, or a write had come."""
        self.waits = 0
        """Requests that waited for another's load."""
        self.waits_over = 0
        """Of them those that waited in vain."""
        self.promoted = 0
        """Objects found in L3 and put into L2, as they are asked for often enough."""
        self.demoted = 0
        """Objects that went from L1 for want of room and were put into L2, as they were asked for often."""
        self.malformed = 0
        """Octets in a tier that are no record; they are dropped."""
        self.superseded = 0
        """Writes that found a newer one in a tier and were stamped anew, or given up where that came later."""
        self.hot = 0
        """Keys that are hot now (`hot.py`)."""
        self.hot_fetches = dict.fromkeys(("pulled", "renewed", "copied", "failed"), 0)
        """Fetches of hot objects by what came of them: one that was not here; one that was; one from a copy of its key; none."""
        self.writes_degraded = 0
        """Writes through that a tier did not take; they wait for it."""
        self.writes_lost = 0
        """Writes that a tier will never get, as too many waited for it or they waited too long."""

    def space(self, label: str, data_type: str) -> NamespaceStats:
        found = self.spaces.get(label)
        if found is None:
            found = self.spaces[label] = NamespaceStats(data_type)
        return found

    def took(self, layer: str, seconds: float) -> None:
        histogram = self.seconds.get(layer)
        if histogram is None:
            histogram = self.seconds[layer] = Histogram(BOUNDS_S)
        histogram.add(seconds)
        latest_s = self.latest_s.get(layer, seconds)
        self.latest_s[layer] = latest_s + (seconds - latest_s) * SMOOTHING


class CoherenceStats:
    """Ways: `tracking`, `gossip`, `stream`."""

    def __init__(self) -> None:
        self.sent: dict[str, int] = {}
        self.received: dict[str, int] = {}
        self.lags: dict[str, Histogram] = {}
        """From a write's stamp to its hearing, by this agent's wall clock against the writer's."""
        self.doubted = 0
        """Objects that are to be validated, since word of others' writes may have been missed."""
        self.malformed = 0

    def told(self, way: str) -> None:
        self.sent[way] = self.sent.get(way, 0) + 1

    def heard(self, way: str) -> None:
        self.received[way] = self.received.get(way, 0) + 1

    def lag(self, way: str, seconds: float) -> None:
        histogram = self.lags.get(way)
        if histogram is None:
            histogram = self.lags[way] = Histogram(BOUNDS_S)
        histogram.add(seconds)
