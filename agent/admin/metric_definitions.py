"""The metrics that every agent has. Features declare their own."""

from collections.abc import Iterable, Iterator, Sequence
from itertools import batched
from time import monotonic, perf_counter, time
from typing import TYPE_CHECKING, Final, NamedTuple

from agent import __version__
from agent.core.identity.policy import ANONYMOUS
from agent.framework.build import build
from agent.framework.context import AgentContext, DeclaredObjectives
from agent.framework.exposition import Exemplar
from agent.framework.metrics import Buckets, Families, MetricDefinitions, MetricSource
from agent.framework.spec import FeatureSpec, resolve
from agent.proxy.http import grpc
from agent.proxy.plugins.status import PluginStatus
from agent.proxy.telemetry.caller_report import port_label
from agent.proxy.telemetry.counters import CLASSES, LATENCY_BOUNDS_S, OUTCOMES

if TYPE_CHECKING:
    from agent.cache.http.bookkeeping import PartStats
    from agent.core.breaker import CircuitBreaker
    from agent.proxy.datapath import DataPath
    from agent.proxy.routing.cluster import Cluster
    from agent.proxy.routing.endpoint import Endpoint
    from agent.proxy.telemetry.counters import ListenerCounters, Series, ServiceCounters
    from agent.proxy.telemetry.inbound import CallerCounters, Results


ENDPOINTS_MAX: Final = 20
"""A service with more endpoints has no series for each, unless the scrape asks for them."""
BATCH: Final = 100
"""The number of sources that one step of a scrape reads."""
HISTOGRAMS_BATCH: Final = 16


class _Traffic(NamedTuple):
    counters: ServiceCounters
    path: DataPath


def _request_durations(traffic: _Traffic) -> Iterator[tuple[tuple[str, ...], Buckets]]:
    counters, tracer = traffic.counters, traffic.path.tracer
    for index, series in enumerate(counters.table):
        if series is None:
            continue
        exemplars = None if tracer is None else _exemplars(tracer.exemplars.get((counters.name, index), {}))
        yield (f"{index % CLASSES}xx", OUTCOMES[index // CLASSES]), Buckets(LATENCY_BOUNDS_S, series.buckets, series.sum_s, exemplars)


def _exemplars(traced: dict[int, tuple[bytes, bytes, float, float]]) -> dict[int, Exemplar]:
    offset_s = time() - perf_counter()
    return {
        bucket: Exemplar(trace_id.decode(), span_id.decode(), value, round(when + offset_s, 3))
        for bucket, (trace_id, span_id, value, when) in traced.items()
    }


def _first_bytes(traffic: _Traffic) -> Buckets:
    answered = traffic.counters.answered
    return Buckets(LATENCY_BOUNDS_S, answered.buckets, answered.sum_s)


def _available_endpoints(cluster: Cluster) -> int | None:
    return cluster.count_available(monotonic()) if cluster.endpoints else None


def _results(results: Results) -> dict[str, int]:
    counts = {"ok": results.ok, "failed": results.failed, "denied": results.denied}
    return counts if any(counts.values()) else {}


def _idle_s(caller: CallerCounters) -> float | None:
    if caller.open:
        return 0.0
    return round(perf_counter() - caller.seen_at, 3) if caller.seen_at else None


def _caller_labels(caller: CallerCounters) -> tuple[str, ...]:
    return port_label(caller), caller.identity or ANONYMOUS, "true" if caller.identity else "false"


def _access_log_lines(path: DataPath) -> dict[str, int]:
    log = path.access_log
    return {} if log is None else {"written": log.written, "dropped": log.dropped, "failed": log.errors}


def _latency_objective(declared: DeclaredObjectives) -> dict[str, float]:
    return {} if declared.latency_s is None else {str(declared.latency_s): declared.latency_s}


METRICS: Final[MetricDefinitions] = {}
_AGENT: MetricSource[AgentContext] = MetricSource(METRICS)
_PATH: MetricSource[DataPath] = MetricSource(METRICS)
_SERVICE: MetricSource[ServiceCounters] = MetricSource(METRICS, "service")
_TRAFFIC: MetricSource[_Traffic] = MetricSource(METRICS, "service")
_ROUTE: MetricSource[Series] = MetricSource(METRICS, "service", "route", "code")
_CALLER: MetricSource[CallerCounters] = MetricSource(METRICS, "port", "caller", "mtls")
_CACHED: MetricSource[PartStats] = MetricSource(METRICS, "service")
_OBJECTIVES: MetricSource[DeclaredObjectives] = MetricSource(METRICS, "service")
_CLUSTER: MetricSource[Cluster] = MetricSource(METRICS, "service")
_ENDPOINT: MetricSource[Endpoint] = MetricSource(METRICS, "service", "endpoint")
_BREAKER: MetricSource[CircuitBreaker] = MetricSource(METRICS, "service", "endpoint")
_LISTENER: MetricSource[ListenerCounters] = MetricSource(METRICS, "listener")
_PLUGIN: MetricSource[PluginStatus] = MetricSource(METRICS, "plugin")

_TRAFFIC.histogram(
    "pilotfish_request_duration_seconds",
    "Request duration by service (none: unmatched; application and inbound: requests to this pod), "
    "status class (0xx: the client disconnected first) and cache outcome",
    _request_durations,
    by=("code", "outcome"),
)
_ROUTE.histogram(
    "pilotfish_route_duration_seconds",
    "Request duration by named route, such as an HTTPRoute's rule (other: beyond 256 series), and status class",
    lambda series: Buckets(LATENCY_BOUNDS_S, series.buckets, series.sum_s),
)
_SERVICE.counter(
    "pilotfish_requests_failed",
    "Failed requests by reason: 5xx, grpc (a server error status), broken (cut short) or hung (the client gave up)",
    lambda counters: counters.failures,
    by="reason",
)
_TRAFFIC.histogram("pilotfish_first_byte_seconds", "Time to the first byte of the body, or to the end of an empty response", _first_bytes)
_CALLER.counter(
    "pilotfish_inbound_requests",
    "Inbound requests by the caller's SPIFFE ID (anonymous: no mTLS; self: the same pod) and result: ok, failed or denied",
    lambda caller: _results(caller.requests),
    by="result",
)
_CALLER.counter(
    "pilotfish_inbound_connections",
    "Inbound connections that are not HTTP, or were denied before their protocol was known: ok, failed or denied",
    lambda caller: _results(caller.connections),
    by="result",
)
_CALLER.gauge("pilotfish_inbound_open", "A caller's requests in flight and open non-HTTP connections", lambda caller: caller.open)
_CALLER.gauge("pilotfish_inbound_idle_seconds", "Time since a caller's last request or connection that was not denied", _idle_s)
_SERVICE.counter(
    "pilotfish_requests_denied", "Requests that the service's sidecar did not authorize", lambda counters: counters.denied or None
)
_SERVICE.gauge("pilotfish_requests_in_flight", "Requests in flight", lambda counters: counters.in_flight)
_SERVICE.counter(
    "pilotfish_grpc_calls",
    "Finished gRPC calls, by status",
    lambda counters: {grpc.NAMES[status]: count for status, count in counters.grpc_calls.items()},
    by="grpc_status",
)
_SERVICE.counter("pilotfish_responses_aborted", "Responses aborted after their headers were sent", lambda counters: counters.aborted)
_SERVICE.counter(
    "pilotfish_local_responses", "Responses generated by the agent, by reason flag", lambda counters: counters.flags, by="flag"
)
_SERVICE.counter("pilotfish_retries", "Retry attempts", lambda counters: counters.retries)
_SERVICE.counter("pilotfish_retries_over_budget", "Retries denied by the retry budget", lambda counters: counters.retries_over_budget)
_SERVICE.counter("pilotfish_hedges", "Hedged attempts", lambda counters: counters.hedges)
_CLUSTER.gauge(
    "pilotfish_concurrency_limit", "Adaptive limit on requests awaiting response headers", lambda cluster: cluster.concurrency.limit
)
_CLUSTER.gauge("pilotfish_panic", "1 if health is ignored because too few endpoints are healthy", lambda cluster: float(cluster.panic))
_CLUSTER.gauge("pilotfish_endpoints", "A service's endpoints", lambda cluster: len(cluster.endpoints))
_CLUSTER.gauge("pilotfish_endpoints_available", "Endpoints that are healthy and usable; absent without endpoints", _available_endpoints)
_ENDPOINT.counter("pilotfish_endpoint_requests", "Attempts by endpoint", lambda endpoint: endpoint.requests)
_ENDPOINT.counter("pilotfish_endpoint_failures", "Failed attempts by endpoint", lambda endpoint: endpoint.failures)
_ENDPOINT.counter("pilotfish_endpoint_ejections", "Outlier ejections", lambda endpoint: endpoint.ejected_total)
_ENDPOINT.gauge("pilotfish_endpoint_healthy", "0 if the endpoint fails active health checks", lambda endpoint: endpoint.healthy)
_ENDPOINT.gauge("pilotfish_endpoint_usable", "1 if the endpoint can receive traffic", lambda endpoint: endpoint.usable)
_ENDPOINT.gauge("pilotfish_endpoint_in_flight", "Attempts in flight", lambda endpoint: endpoint.in_flight)
_ENDPOINT.gauge("pilotfish_endpoint_ewma_seconds", "Peak-EWMA latency", lambda endpoint: endpoint.ewma_s)
_BREAKER.gauge(
    "pilotfish_breaker_state",
    "Circuit breaker state: 0 closed, 1 open, 2 half-open; endpoint is empty for the service breaker",
    lambda breaker: breaker.state,
)
_BREAKER.counter(
    "pilotfish_breaker_opened", "Times a circuit breaker opened; endpoint is empty for the service breaker", lambda breaker: breaker.opened
)
_PATH.gauge("pilotfish_cache_bytes", "Size of cached responses", lambda path: path.store.used_bytes)
_PATH.gauge("pilotfish_cache_entries", "Responses in the cache", lambda path: path.store.count)
_CACHED.counter("pilotfish_cache_evictions", "Entries evicted to free space", lambda stats: stats.evictions)
_SERVICE.counter("pilotfish_cache_stored", "Responses written to the cache", lambda counters: counters.stored)
_SERVICE.counter("pilotfish_cache_stale_served", "Stale responses served", lambda counters: counters.stale_served)
_SERVICE.counter("pilotfish_cache_collapsed", "Requests collapsed into another request's cache fill", lambda counters: counters.collapsed)
_SERVICE.counter("pilotfish_cache_fills", "Cache fills", lambda counters: counters.fills)
_SERVICE.counter(
    "pilotfish_cache_fills_failed", "Cache fills that ended without a complete response", lambda counters: counters.fills_failed
)
_PATH.counter(
    "pilotfish_cache_demoted",
    "Cached responses revalidated because purges may have been missed or the clock moved backwards",
    lambda path: path.store.demoted,
)
_LISTENER.gauge("pilotfish_connections", "Open client connections", lambda listener: listener.open)
_LISTENER.counter("pilotfish_connections_accepted", "Client connections accepted", lambda listener: listener.accepted)
_LISTENER.counter(
    "pilotfish_connections_refused",
    "Client connections rejected, or closed while idle, at http.connections_max",
    lambda listener: listener.refused,
)
_LISTENER.counter(
    "pilotfish_protocol_errors", "Malformed, timed-out or oversized client requests", lambda listener: listener.protocol_errors
)
_PATH.counter("pilotfish_access_log_lines", "Access log lines written, dropped (queue full) or failed", _access_log_lines, by="result")
_AGENT.counter(
    "pilotfish_log_lines_dropped",
    "Agent log lines dropped by the per-event rate limit or because output was blocked",
    lambda agent: agent.log.dropped,
)
_OBJECTIVES.gauge(
    "pilotfish_objective_availability_ratio",
    "The availability objective that the application has declared",
    lambda declared: declared.availability,
)
_OBJECTIVES.gauge(
    "pilotfish_objective_latency_seconds",
    "The p99 latency objective that the application has declared; `bound` repeats it as the histogram's `le`",
    _latency_objective,
    by="bound",
)
_AGENT.gauge("pilotfish_loop_lag_seconds", "Event loop lag at the last tick", lambda agent: agent.loop_lag_s)
_AGENT.gauge(
    "pilotfish_loop_lag_max_seconds", "Longest event loop lag or garbage collection since startup", lambda agent: agent.loop_lag_max_s
)
_AGENT.gauge("pilotfish_slow_reader_bytes", "Bytes counted against http.responses_bytes_max", lambda agent: agent.path.buffers.total)
_AGENT.gauge("pilotfish_memory_pressure", "1 while the agent is close to its memory limit", lambda agent: int(agent.memory.high))
_AGENT.counter("pilotfish_gc_pause_seconds", "Total garbage collection pause time", lambda agent: agent.collector.pause_s)
_AGENT.gauge("pilotfish_config_generation", "Configurations applied, including the initial one", lambda agent: agent.reload["generation"])
_AGENT.counter(
    "pilotfish_config_reloads",
    "Configuration reloads by result: ok, unchanged, refused, invalid, failed",
    lambda agent: agent.reload["counts"],
    by="result",
)
_AGENT.gauge(
    "pilotfish_config_last_reload_successful",
    "0 after a refused or invalid reload",
    lambda agent: agent.reload["result"] in ("ok", "unchanged"),
)
_AGENT.info(
    "pilotfish_build", "Version, and whether the hot modules are compiled", lambda agent: (__version__, build()), by=("version", "build")
)
_PLUGIN.counter("pilotfish_plugin_calls", "Plugin hook calls", lambda row: row["calls"])
_PLUGIN.counter("pilotfish_plugin_seconds", "Time spent in plugin hooks", lambda row: row["calls"] * row["mean_us"] / 1000000.0)
_PLUGIN.counter(
    "pilotfish_plugin_faults", "Hook calls that raised, exceeded their budget or returned an invalid result", lambda row: row["faults"]
)
_PLUGIN.gauge("pilotfish_plugin_enabled", "0 if the plugin has been disabled", lambda row: float(row["enabled"]))
_PLUGIN.gauge("pilotfish_plugin_background_waiting", "Queued background tasks", lambda row: row["background"]["waiting"])
_PLUGIN.counter(
    "pilotfish_plugin_background_dropped", "Background tasks dropped because the queue was full", lambda row: row["background"]["dropped"]
)
_PLUGIN.counter("pilotfish_plugin_events", "Counters defined by plugins", lambda row: row["events"], by="event")


def collect(families: Families, agent: AgentContext, *, all_endpoints: bool) -> Iterator[None]:
    """Add the common metrics in short steps. The configuration may change between two."""
    path = agent.path
    _AGENT.collect(families, agent)
    _PATH.collect(families, path)
    for listener in path.listeners:
        _LISTENER.collect(families, listener, listener.name)
    for row in agent.plugins.snapshot():
        _PLUGIN.collect(families, row, row["name"])
    for services in batched([*path.counters.values(), path.none], HISTOGRAMS_BATCH, strict=False):
        _collect_services(families, agent, services)
        yield
    for routes in batched(list(path.routes.series.items()), HISTOGRAMS_BATCH, strict=False):
        labels = [(service, route, f"{code}xx") for (service, route, code), _ in routes]
        _ROUTE.collect_many(families, [series for _, series in routes], labels)
        yield
    for callers in batched(list(path.inbound.callers.values()), BATCH // 4, strict=False):
        _CALLER.collect_many(families, callers, [_caller_labels(caller) for caller in callers])
        yield
    for clusters in batched(list(path.clusters.values()), BATCH // 4, strict=False):
        _CLUSTER.collect_many(families, clusters, [(cluster.name,) for cluster in clusters])
        _BREAKER.collect_many(families, [cluster.breaker for cluster in clusters], [(cluster.name, "") for cluster in clusters])
        yield from _collect_endpoints(families, [one for one in clusters if all_endpoints or len(one.endpoints) <= ENDPOINTS_MAX])
        yield


def _collect_services(families: Families, agent: AgentContext, services: Sequence[ServiceCounters]) -> None:
    path = agent.path
    labels = [(counters.name or "none",) for counters in services]
    _SERVICE.collect_many(families, services, labels)
    _TRAFFIC.collect_many(families, [_Traffic(counters, path) for counters in services], labels)
    has_objectives = agent.loop.time() < agent.objectives.expires_at
    for name in (counters.name for counters in services if counters.name):
        if name in path.store.by_service:
            _CACHED.collect(families, path.store.by_service[name], name)
        if has_objectives:
            _OBJECTIVES.collect(families, agent.objectives, name)


def _collect_endpoints(families: Families, clusters: Sequence[Cluster]) -> Iterator[None]:
    endpoints = [endpoint for cluster in clusters for endpoint in cluster.endpoints]
    names = [cluster.name for cluster in clusters for _ in cluster.endpoints]
    for batch, services in zip(batched(endpoints, BATCH, strict=False), batched(names, BATCH, strict=False), strict=True):
        labels = [(service, endpoint.address) for service, endpoint in zip(services, batch, strict=True)]
        _ENDPOINT.collect_many(families, batch, labels)
        _BREAKER.collect_many(families, [endpoint.breaker for endpoint in batch], labels)
        yield


def definitions(specs: Iterable[FeatureSpec]) -> MetricDefinitions:
    """The common metrics and those of the given features."""
    merged = dict(METRICS)
    for spec in specs:
        if spec.metrics:
            merged.update(resolve(spec.metrics))
    return merged
