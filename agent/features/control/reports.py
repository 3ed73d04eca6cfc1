"""Builds the periodic report to the coordinator from existing counters, off the request path."""

import os
from collections import Counter
from collections.abc import Callable
from time import monotonic, perf_counter
from typing import Final

from agent.core.latency import Latencies, pack, quantile_s
from agent.features.control.spec import CONTROL
from agent.features.objects.spec import OBJECTS
from agent.features.prefetch.spec import PREFETCHER
from agent.features.shared_cache.spec import SHARED_CACHE
from agent.features.tiers.spec import TIERS
from agent.fleet.control.core.components import CachingReport
from agent.fleet.control.core.health import PerformanceTargets
from agent.fleet.control.core.sections import CacheReport, Configuration, FirstBytes, ReplicaReport, ServiceReport, State, Vitals
from agent.framework.config import Settings
from agent.framework.context import AgentContext
from agent.proxy.load import waiting
from agent.proxy.routing.cluster import Cluster
from agent.proxy.telemetry.counters import CLASSES, HIT, HUNG, LATENCY_BOUNDS_S, LOCAL, MISS, REVALIDATED, SHARED, STALE, ServiceCounters
from agent.runtime.resource_usage import ProcessUsage

SERVICES_MAX: Final = 112
"""This many services always fit in one report section."""
BUCKETS_MAX: Final = 4096
"""This many latency buckets always fit in one report section. The least busy services go without."""
ANSWERED: Final = frozenset((HIT, STALE, REVALIDATED, SHARED))
SERVER_ERROR: Final = 5
APPLICATION: Final = "application"
"""The name of the ingress service in the counters."""


def caching_report(agent: AgentContext, lookups: int, hits: int) -> CachingReport:
    """Build the report section `caching` from the cache layers that the agent has. Zero counts are left out.

    `lookups` and `hits` are the proxy's, and include hits in remote layers.
    """
    responses, objects, prefetches = Counter[str](), Counter[str](), Counter[str]()
    if (shared := agent.get(SHARED_CACHE)) is not None:
        for (_, layer), searches in shared.remote_cache.stats.searches.items():
            if layer != "upstream":
                responses[layer] += searches.count
    responses.update(l1=hits - responses.total(), miss=lookups - hits)
    planners = [service.planner for service in prefetcher.services.values()] if (prefetcher := agent.get(PREFETCHER)) else []
    if (store := agent.get(OBJECTS)) is not None:
        for space in store.stats.spaces.values():
            objects.update(space.reads)
        objects["l1"] += objects.pop("stale", 0)
        planners += [store.ahead.planner] if store.ahead is not None else []
    for planner in planners:
        prefetches.update(used=planner.stats.used, late=planner.stats.late, wasted=planner.stats.wasted)
    return CachingReport(responses=dict(+responses), objects=dict(+objects), prefetches=dict(+prefetches))


class _Totals:
    """One service's counters since the agent started."""

    def __init__(self, counters: ServiceCounters | None = None) -> None:
        self.requests = self.errors = self.asked = self.answered = self.own = self.started = 0
        self.first_bytes: Latencies = {}
        self.tunnels_opened = self.tunnels_ended = 0
        self.probes = self.probes_open = 0
        self.duration_s = 0.0
        self.latency = [0] * (len(LATENCY_BOUNDS_S) + 1)
        if counters is None:
            return
        for index, series in enumerate(counters.table):
            if series is None or not series.count:
                continue
            outcome = index // CLASSES
            self.requests += series.count
            self.duration_s += series.sum_s
            self.asked += series.count if outcome in ANSWERED or outcome == MISS else 0
            self.answered += series.count if outcome in ANSWERED else 0
            self.own += series.count if outcome == LOCAL and index % CLASSES != SERVER_ERROR else 0
            for bucket, count in enumerate(series.buckets):
                self.latency[bucket] += count
        self.errors = counters.failed()
        self.tunnels_opened, self.tunnels_ended = counters.tunnels_opened, counters.tunnels_ended
        self.probes, self.probes_open = counters.probes, counters.probes_open
        self.started = self.requests + counters.in_flight
        if self.started:
            self.first_bytes = {bucket: count for bucket, count in enumerate(counters.first_byte) if count}


class Reports:
    """Each method builds one report section. `load` returns CPU and memory use as fractions."""

    def __init__(self, agent: AgentContext, load: Callable[[], tuple[float, float]]) -> None:
        self._agent = agent
        self._load = load
        self._process = ProcessUsage()
        self._before: dict[str, _Totals] = {}
        self._application: ServiceReport | None = None
        """The application's stats in the last report, if its requests pass through the ingress."""
        self._arrivals_per_s = 0.0
        """Of the application. A stream counts when it opens, and a request that waits counts too."""
        self._upgrades_per_s = 0.0
        self._busiest: list[str] = []
        self._read_at = perf_counter()
        self._settings: Settings | None = None
        self._hash = ""

    def vitals(self) -> Vitals:
        agent = self._agent
        cpu, memory = self._load()
        lag_ms = round(agent.loop_lag_s * 1000.0, 1)
        return Vitals(
            cpu=round(cpu, 2),
            memory=round(memory, 2),
            loop_lag_ms=lag_ms,
            connections=len(agent.path.connections),
            process_cpu=round(self._process.cores(), 2),
            process_memory_bytes=self._process.resident_bytes(),
        )

    def services(self) -> dict[str, ServiceReport]:
        path = self._agent.path
        now = perf_counter()
        elapsed_s, self._read_at = max(now - self._read_at, 0.001), now
        totals = {name: _Totals(path.counters.get(name)) for name in path.clusters}  # includes services without requests
        before, self._before = self._before, totals
        busiest = self._busiest = sorted(totals, key=lambda name: (name != APPLICATION, -totals[name].started, name))[:SERVICES_MAX]
        stats = {
            name: _service_report(totals[name], before.get(name) or _Totals(), elapsed_s, path.clusters[name], path.counters.get(name))
            for name in sorted(busiest)
        }
        self._application = stats.get(APPLICATION)
        if APPLICATION in totals:
            after, earlier = totals[APPLICATION], before.get(APPLICATION) or _Totals()
            probes = after.probes + after.probes_open - earlier.probes - earlier.probes_open
            self._arrivals_per_s = _rounded(max(after.started - earlier.started - probes, 0) / elapsed_s)
            self._upgrades_per_s = _rounded(max(after.tunnels_opened - earlier.tunnels_opened, 0) / elapsed_s)
        return stats

    def first_bytes(self) -> dict[str, FirstBytes]:
        """Call after `services`."""
        found = {}
        buckets_left = BUCKETS_MAX
        for name in self._busiest:
            histogram = pack(self._before[name].first_bytes)
            buckets_left -= len(histogram)
            if buckets_left < 0:
                break
            found[name] = histogram
        return found

    def replica(self) -> ReplicaReport:
        """Call after `services`."""
        agent, settings = self._agent, self._agent.settings
        service = settings.control.service if settings.control is not None else ""
        cpu, memory = self._load()
        metrics = {"cpu": round(cpu, 2), "memory": round(memory, 2)}
        found = self._application
        if agent.application is not None:
            metrics.update(requests=0.0, in_flight=0.0, queue=0.0)
        if found is not None:
            metrics.update(requests=self._arrivals_per_s, in_flight=float(found.in_flight - found.probes_open), queue=float(found.queue))
            metrics.update({f"{name}_s": ms / 1000 for name, ms in (("p50", found.p50_ms), ("p99", found.p99_ms)) if ms is not None})
        if (control := agent.get(CONTROL)) is not None:
            metrics.update(control.model_server_metrics())
            if control.application_metrics.until > monotonic():
                metrics.update(control.application_metrics.metrics)
        return ReplicaReport(
            service=service or next((one.service for one in settings.announce), ""),
            namespace=os.environ.get("POD_NAMESPACE", ""),
            pod=os.environ.get("POD_NAME", ""),
            application=control.application_state() if control is not None else "healthy",
            metrics=metrics,
            upgrades_per_s=self._upgrades_per_s,
        )

    def cache(self) -> CacheReport:
        store = self._agent.path.store
        return CacheReport(entries=store.count, used_bytes=store.used_bytes, size_bytes=store.size_bytes)

    def caching(self) -> CachingReport:
        """Call after `services`."""
        totals = self._before.values()
        return caching_report(self._agent, sum(one.asked for one in totals), sum(one.answered for one in totals))

    def cache_layers(self) -> dict[str, bool]:
        """Return whether each configured cache layer works in full."""
        agent = self._agent
        layers = {}
        if agent.get(OBJECTS) is not None or any(one.service.cache.enabled for one in agent.path.clusters.values()):
            layers["l1"] = True
        for tier in agent.get(TIERS) or ():
            has_open_breaker = any(node.reads.state or node.writes.state for node in tier.client.node_pool.serving)
            layers[tier.name] = tier.available and not has_open_breaker
        return layers

    def targets(self) -> PerformanceTargets | None:
        declared = self._agent.objectives
        return declared.targets if self._agent.loop.time() < declared.expires_at else None

    def config(self) -> Configuration:
        agent = self._agent
        if agent.settings is not self._settings:
            self._settings = agent.settings
            self._hash = agent.settings_fingerprint()
        return Configuration(hash=self._hash, generation=agent.reload["generation"], result=agent.reload["result"])

    def state(self) -> State:
        ready, reason = self._agent.ready()
        return State(ready=ready, draining=self._agent.path.draining, why="" if ready else reason)


def _service_report(now: _Totals, before: _Totals, elapsed_s: float, cluster: Cluster, counters: ServiceCounters | None) -> ServiceReport:
    window = {bucket: count - before.first_bytes.get(bucket, 0) for bucket, count in now.first_bytes.items()}
    lookups = now.asked - before.asked
    return ServiceReport(
        requests_per_s=_rounded((now.requests - before.requests) / elapsed_s),
        errors_per_s=_rounded((now.errors - before.errors) / elapsed_s),
        p50_ms=_quantile_ms(window, 0.5),
        p99_ms=_quantile_ms(window, 0.99),
        hit_ratio=round((now.answered - before.answered) / lookups, 3) if lookups else None,
        in_flight=counters.in_flight if counters is not None else 0,
        probes_per_s=_rounded((now.probes - before.probes) / elapsed_s),
        probes_open=now.probes_open,
        queue=sum(map(waiting, cluster.endpoints)),
        endpoints=len(cluster.endpoints),
        endpoints_up=cluster.count_eligible(monotonic()),
        requests=now.requests,
        answered=now.answered,
        own=now.own,
        errors=now.errors,
        latency=tuple(now.latency),
        duration_s=round(now.duration_s, 4),
        rejected=counters.rejected if counters is not None else 0,
        abandoned=counters.abandoned if counters is not None else 0,
        hung=counters.failures[HUNG] if counters is not None else 0,
        dropped=counters.dropped if counters is not None else 0,
        tunnels_per_s=_rounded((now.tunnels_ended - before.tunnels_ended) / elapsed_s),
    )


def _quantile_ms(latencies: Latencies, share: float) -> float | None:
    found_s = quantile_s(latencies, share)
    return None if found_s is None else _rounded(1000 * found_s)


def _rounded(value: float) -> float:
    """Round to three significant digits."""
    return float(f"{value:.3g}")
