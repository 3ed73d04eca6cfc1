"""Renders the proxy's and the features' metrics as Prometheus or OpenMetrics text."""

from collections.abc import Iterable
from time import perf_counter, time
from typing import TYPE_CHECKING, Any

from prometheus_client.core import Metric
from prometheus_client.exposition import CONTENT_TYPE_LATEST, generate_latest
from prometheus_client.openmetrics.exposition import CONTENT_TYPE_LATEST as OPENMETRICS
from prometheus_client.openmetrics.exposition import generate_latest as generate_openmetrics
from prometheus_client.process_collector import ProcessCollector
from prometheus_client.registry import Collector, CollectorRegistry
from prometheus_client.samples import Exemplar

from agent import __version__
from agent.admin.metric_definitions import definitions
from agent.core.http import grpc
from agent.framework.context import AgentContext
from agent.framework.feature import FeatureSet
from agent.framework.metrics import Families
from agent.proxy.plugins.status import PluginStatus
from agent.proxy.telemetry.counters import CLASSES, LATENCY_BOUNDS_S, OUTCOMES
from agent.runtime.build import build

if TYPE_CHECKING:
    from agent.core.routing.cluster import Cluster
    from agent.proxy.datapath import DataPath
    from agent.proxy.telemetry.counters import ListenerCounters, ServiceCounters
    from agent.proxy.telemetry.tracer import Tracer

_BOUNDS = (*map(str, LATENCY_BOUNDS_S), "+Inf")


class AgentCollector(Collector):
    """Collects one agent's current metrics."""

    def __init__(self, agent: AgentContext, features: FeatureSet) -> None:
        self.agent = agent
        self.features = features

    def collect(self) -> Iterable[Metric]:
        hosted = [spec for spec in self.agent.specs if spec.coordinator_parts and self.agent.settings.coordinator is not None]
        families = Families(definitions([*self.features.specs, *hosted]))
        path = self.agent.path
        for counters in [*path.counters.values(), path.none]:
            _service(families, counters, path.tracer)
        for name, cluster in path.clusters.items():
            _cluster(families, name, cluster)
        _store(families, path)
        for listener in path.listeners:
            _listener(families, listener)
        _process(families, self.agent)
        for feature in self.features:
            feature.collect(families)
        for row in self.agent.plugins.snapshot():
            _plugin(families, row)
        return families.metrics()


def _service(families: Families, counters: "ServiceCounters", tracer: "Tracer | None") -> None:
    name = counters.name or "none"
    for index, series in enumerate(counters.table):
        if series is not None:
            so_far = 0
            buckets: list[Any] = []
            for bound, count in zip(_BOUNDS, series.buckets, strict=True):
                so_far += count
                buckets.append((bound, so_far))
            if tracer is not None:
                with_exemplars(buckets, tracer.exemplars.get((counters.name, index), {}))
            labels = (name, f"{index % CLASSES}xx", OUTCOMES[index // CLASSES])
            families.add_histogram("pilotfish_request_duration_seconds", labels, buckets, series.sum_s)
    for metric, value in (
        ("pilotfish_requests_in_flight", counters.in_flight),
        ("pilotfish_responses_aborted", counters.aborted),
        ("pilotfish_retries", counters.retries),
        ("pilotfish_retries_over_budget", counters.retries_over_budget),
        ("pilotfish_hedges", counters.hedges),
        ("pilotfish_cache_stored", counters.stored),
        ("pilotfish_cache_stale_served", counters.stale_served),
        ("pilotfish_cache_collapsed", counters.collapsed),
        ("pilotfish_cache_fills", counters.fills),
        ("pilotfish_cache_fills_failed", counters.fills_failed),
    ):
        families.add(metric, (name,), value)
    for status, count in counters.grpc_calls.items():
        families.add("pilotfish_grpc_calls", (name, grpc.NAMES[status]), count)
    for flag, count in counters.flags.items():
        families.add("pilotfish_local_responses", (name, flag), count)


def _cluster(families: Families, name: str, cluster: "Cluster") -> None:
    families.add("pilotfish_concurrency_limit", (name,), cluster.limit.limit)
    families.add("pilotfish_panic", (name,), float(cluster.panic))
    families.add("pilotfish_breaker_state", (name, ""), float(cluster.breaker.state))
    families.add("pilotfish_breaker_opened", (name, ""), cluster.breaker.opened)
    for endpoint in cluster.endpoints:
        labels = (name, endpoint.address)
        families.add("pilotfish_endpoint_requests", labels, endpoint.requests)
        families.add("pilotfish_endpoint_failures", labels, endpoint.failures)
        families.add("pilotfish_endpoint_ejections", labels, endpoint.ejected_total)
        families.add("pilotfish_endpoint_healthy", labels, float(endpoint.healthy))
        families.add("pilotfish_endpoint_usable", labels, float(endpoint.usable))
        families.add("pilotfish_endpoint_in_flight", labels, endpoint.in_flight)
        families.add("pilotfish_endpoint_ewma_seconds", labels, endpoint.ewma_s)
        families.add("pilotfish_breaker_state", labels, float(endpoint.breaker.state))
        families.add("pilotfish_breaker_opened", labels, endpoint.breaker.opened)


def _store(families: Families, path: "DataPath") -> None:
    families.add("pilotfish_cache_bytes", (), path.store.used_bytes)
    families.add("pilotfish_cache_entries", (), path.store.count)
    families.add("pilotfish_cache_demoted", (), path.store.demoted)
    for name, stats in path.store.by_service.items():
        if name in path.counters:
            families.add("pilotfish_cache_evictions", (name,), stats.evictions)


def _listener(families: Families, listener: "ListenerCounters") -> None:
    labels = (listener.name,)
    families.add("pilotfish_connections", labels, listener.open)
    families.add("pilotfish_connections_accepted", labels, listener.accepted)
    families.add("pilotfish_connections_refused", labels, listener.refused)
    families.add("pilotfish_protocol_errors", labels, listener.protocol_errors)


def _process(families: Families, agent: AgentContext) -> None:
    access = agent.path.access_log
    if access is not None:
        for result, count in (("written", access.written), ("dropped", access.dropped), ("failed", access.errors)):
            families.add("pilotfish_access_log_lines", (result,), count)
    families.add("pilotfish_log_lines_dropped", (), agent.log.dropped)
    families.add("pilotfish_loop_lag_seconds", (), agent.loop_lag_s)
    families.add("pilotfish_loop_lag_max_seconds", (), agent.loop_lag_max_s)
    families.add("pilotfish_slow_reader_bytes", (), agent.path.buffers.total)
    families.add("pilotfish_memory_pressure", (), int(agent.memory.high))
    families.add("pilotfish_gc_pause_seconds", (), agent.collector.pause_s)
    families.add("pilotfish_config_generation", (), agent.reload["generation"])
    for result, count in agent.reload["counts"].items():
        families.add("pilotfish_config_reloads", (result,), count)
    good = agent.reload["result"] in ("ok", "unchanged")
    families.add("pilotfish_config_last_reload_successful", (), float(good))
    families.add_info("pilotfish_build", {"version": __version__, "build": build()})


def _plugin(families: Families, row: PluginStatus) -> None:
    labels = (row["name"],)
    families.add("pilotfish_plugin_calls", labels, row["calls"])
    families.add("pilotfish_plugin_seconds", labels, row["calls"] * row["mean_us"] / 1e6)
    families.add("pilotfish_plugin_faults", labels, row["faults"])
    families.add("pilotfish_plugin_enabled", labels, float(row["enabled"]))
    families.add("pilotfish_plugin_background_waiting", labels, row["background"]["waiting"])
    families.add("pilotfish_plugin_background_dropped", labels, row["background"]["dropped"])
    for event, count in row["events"].items():
        families.add("pilotfish_plugin_events", (row["name"], event), count)


def render(agent: AgentContext, features: FeatureSet, accept: str) -> tuple[bytes, str]:
    """The scrape's body and its content type."""
    registry = CollectorRegistry()
    registry.register(AgentCollector(agent, features))
    ProcessCollector(registry=registry)
    if "application/openmetrics-text" in accept:
        return generate_openmetrics(registry), OPENMETRICS  # type: ignore[no-untyped-call,unused-ignore]
    return generate_latest(registry), CONTENT_TYPE_LATEST  # type: ignore[no-untyped-call,unused-ignore]


def with_exemplars(buckets: list[Any], exemplars: dict[int, tuple[bytes, bytes, float, float]]) -> None:
    """Attach exemplars to (bound, count) buckets. `exemplars` is keyed by bucket index, as in `Tracer`."""
    offset_s = time() - perf_counter()
    for index, (trace_id, span_id, value, when) in exemplars.items():
        labels = {"trace_id": trace_id.decode(), "span_id": span_id.decode()}
        buckets[index] = (*buckets[index][:2], Exemplar(labels, value, round(when + offset_s, 3)))
