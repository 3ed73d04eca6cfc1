"""Measures the load of the agent and its application, for gossip and coordinator reports."""

from collections import deque
from collections.abc import Mapping
from itertools import accumulate
from time import perf_counter
from typing import Final

from agent.cluster.gossip.facts import Latency, Load
from agent.proxy.datapath import DataPath
from agent.proxy.routing.cluster import Cluster
from agent.proxy.routing.endpoint import Endpoint
from agent.proxy.telemetry.counters import LATENCY_BOUNDS_S, ServiceCounters
from agent.proxy.upstream.pool import Pool
from agent.runtime.resource_usage import ResourceUsage

WINDOW: Final = 10
"""Number of one-second readings over which latencies are computed."""
SERVICES_MAX: Final = 32
SAMPLES_MIN: Final = 20


class AppReport:
    """The application's self-reported load (`POST /load`). Omitted values are None."""

    def __init__(self, ai: float | None, in_flight: int | None, queue: int | None, metrics: Mapping[str, float], ttl_s: float) -> None:
        self.shares = {name: min(metrics[name], 1.0) for name in ("cpu", "memory", "network") if 0.0 <= metrics.get(name, -1.0) <= 2.0}
        """Larger values are in some other unit."""
        self.ai = ai
        self.in_flight = in_flight
        self.queue = queue
        self.until = perf_counter() + ttl_s


class LatencyWindow:
    """A service's recent latencies, derived from its cumulative counters."""

    def __init__(self) -> None:
        self._readings: deque[list[int]] = deque(maxlen=WINDOW + 1)

    def read(self, counters: ServiceCounters) -> None:
        buckets = [0] * (len(LATENCY_BOUNDS_S) + 1)
        for series in counters.table:
            if series is not None:
                for bucket, count in enumerate(series.buckets):
                    buckets[bucket] += count
        self._readings.append(buckets)

    def latency(self) -> tuple[Latency | None, int]:
        """Return the latency summary (None with too few requests) and the request count."""
        newest, oldest = self._readings[-1], self._readings[0]
        window = [new - old for new, old in zip(newest, oldest, strict=True)]
        total = sum(window)
        if total < SAMPLES_MIN:
            return None, total
        return Latency(_quantile(window, 0.5 * total), _quantile(window, 0.99 * total)), total


def _quantile(window: list[int], wanted: float) -> float:
    reached = (bound for bound, seen in zip(LATENCY_BOUNDS_S, accumulate(window), strict=False) if seen >= wanted)
    return next(reached, LATENCY_BOUNDS_S[-1])


class LoadMeter:
    """Samples load on each `read`, which should be called about once a second."""

    def __init__(self) -> None:
        self.vitals = ResourceUsage()
        self.app: AppReport | None = None
        self._recent: dict[str, LatencyWindow] = {}

    def read(self, path: DataPath, application: Cluster | None, loop_lag_s: float) -> Load:
        """Return the raw measurements. The membership layer's damper decides which changes to gossip."""
        cpu, memory = self.vitals.read()
        app = self.app if self.app is not None and self.app.until > perf_counter() else None
        in_flight = queue = 0
        if application is not None:
            in_flight = application.in_flight
            queue = sum(waiting(endpoint) for endpoint in application.endpoints)
        if app is not None:
            in_flight = app.in_flight if app.in_flight is not None else in_flight
            queue = app.queue if app.queue is not None else queue
        ai = app.ai if app is not None and app.ai is not None else 0.0
        shares = {"cpu": cpu, "memory": memory, "network": 0.0, **(app.shares if app is not None else {})}
        return Load(shares["cpu"], shares["memory"], loop_lag_s, in_flight, queue, ai, self._latencies(path), shares["network"])

    def _latencies(self, path: DataPath) -> dict[str, Latency]:
        for name in self._recent.keys() - path.counters.keys():
            del self._recent[name]
        found: list[tuple[int, str, Latency]] = []
        for name, counters in path.counters.items():
            recent = self._recent.setdefault(name, LatencyWindow())
            recent.read(counters)
            latency, count = recent.latency()
            if latency is not None and len(name) <= 128:
                found.append((count, name, latency))
        found.sort(key=lambda row: (-row[0], row[1]))
        return {name: latency for _, name, latency in found[:SERVICES_MAX]}


def waiting(endpoint: Endpoint) -> int:
    pool = endpoint.pool
    return sum(len(one.waiting) for one in pool.with_other_sources()) if isinstance(pool, Pool) else 0
