"""Definitions of the metrics that every agent has. Features define their own."""

from collections.abc import Iterable
from typing import Final

from agent.framework.metrics import COUNTER, GAUGE, HISTOGRAM, INFO, MetricDefinitions
from agent.framework.spec import FeatureSpec, resolve

_SERVICE: Final = ("service",)
_ENDPOINT: Final = ("service", "endpoint")
_PLUGIN: Final = ("plugin",)


METRICS: Final[MetricDefinitions] = {
    "pilotfish_request_duration_seconds": (
        HISTOGRAM,
        ("service", "code", "outcome"),
        "Requests by service (none: no service matched), code class (0xx: the client left before an answer) and cache outcome",
    ),
    "pilotfish_requests_in_flight": (GAUGE, _SERVICE, "Requests under way"),
    "pilotfish_grpc_calls": (COUNTER, ("service", "grpc_status"), "Finished gRPC calls, by status"),
    "pilotfish_responses_aborted": (COUNTER, _SERVICE, "Responses that broke off after their head"),
    "pilotfish_local_responses": (COUNTER, ("service", "flag"), "Agent-made responses by reason flag"),
    "pilotfish_retries": (COUNTER, _SERVICE, "Tries after the first"),
    "pilotfish_retries_over_budget": (COUNTER, _SERVICE, "Retries that the budget refused"),
    "pilotfish_hedges": (COUNTER, _SERVICE, "Second tries beside slow first ones"),
    "pilotfish_concurrency_limit": (GAUGE, _SERVICE, "Adaptive limit on requests that wait for their response to begin"),
    "pilotfish_panic": (GAUGE, _SERVICE, "1 where health is ignored for want of healthy endpoints"),
    "pilotfish_endpoint_requests": (COUNTER, _ENDPOINT, "Tries by endpoint"),
    "pilotfish_endpoint_failures": (COUNTER, _ENDPOINT, "Failed tries by endpoint"),
    "pilotfish_endpoint_ejections": (COUNTER, _ENDPOINT, "Outlier ejections"),
    "pilotfish_endpoint_healthy": (GAUGE, _ENDPOINT, "0 where active checks say that it is not"),
    "pilotfish_endpoint_usable": (GAUGE, _ENDPOINT, "1 where the endpoint may be chosen"),
    "pilotfish_endpoint_in_flight": (GAUGE, _ENDPOINT, "Tries under way"),
    "pilotfish_endpoint_ewma_seconds": (GAUGE, _ENDPOINT, "Peak-EWMA latency"),
    "pilotfish_breaker_state": (GAUGE, _ENDPOINT, "0 closed, 1 open, 2 half-open; the service's own has no endpoint"),
    "pilotfish_breaker_opened": (COUNTER, _ENDPOINT, "Times that a breaker opened; the service's own has no endpoint"),
    "pilotfish_cache_bytes": (GAUGE, (), "Bytes that stored responses take"),
    "pilotfish_cache_entries": (GAUGE, (), "Stored responses"),
    "pilotfish_cache_evictions": (COUNTER, _SERVICE, "Entries that went for want of room"),
    "pilotfish_cache_stored": (COUNTER, _SERVICE, "Responses that were stored"),
    "pilotfish_cache_stale_served": (COUNTER, _SERVICE, "Answers from the store past their freshness"),
    "pilotfish_cache_collapsed": (COUNTER, _SERVICE, "Requests that waited on another's fill"),
    "pilotfish_cache_fills": (COUNTER, _SERVICE, "Flights for the cache"),
    "pilotfish_cache_fills_failed": (COUNTER, _SERVICE, "Flights that ended without a whole response"),
    "pilotfish_cache_demoted": (COUNTER, (), "Stored responses validated again: purges may have been missed, or the clock set back"),
    "pilotfish_connections": (GAUGE, ("listener",), "Open client connections"),
    "pilotfish_connections_accepted": (COUNTER, ("listener",), "Client connections so far"),
    "pilotfish_connections_refused": (
        COUNTER,
        ("listener",),
        "Client connections refused, or closed while silent to make room, at http.connections_max",
    ),
    "pilotfish_protocol_errors": (COUNTER, ("listener",), "What clients sent that is no HTTP/1, or came too late or too large"),
    "pilotfish_access_log_lines": (COUNTER, ("result",), "Lines written, dropped for want of room in the queue, or failed"),
    "pilotfish_log_lines_dropped": (COUNTER, (), "Lines of the agent's own log past its limit per event and second, or that nobody took"),
    "pilotfish_loop_lag_seconds": (GAUGE, (), "How late the event loop was at its last tick"),
    "pilotfish_loop_lag_max_seconds": (GAUGE, (), "The same, the worst since the start"),
    "pilotfish_gc_pause_seconds": (COUNTER, (), "Pauses of the garbage collector, all together"),
    "pilotfish_config_generation": (GAUGE, (), "Configurations taken, with the one of the start"),
    "pilotfish_config_reloads": (
        COUNTER,
        ("result",),
        "Times it was read again: ok, unchanged, refused, invalid, failed",
    ),
    "pilotfish_config_last_reload_successful": (GAUGE, (), "0 after a refused or invalid reload"),
    "pilotfish_build": (INFO, ("version", "build"), "Version, and whether the hot modules are compiled"),
    "pilotfish_plugin_calls": (COUNTER, _PLUGIN, "Calls of hooks"),
    "pilotfish_plugin_seconds": (COUNTER, _PLUGIN, "Time in hooks"),
    "pilotfish_plugin_faults": (COUNTER, _PLUGIN, "Hooks that raised, were slow or answered nonsense"),
    "pilotfish_plugin_enabled": (GAUGE, _PLUGIN, "0 once it is switched off"),
    "pilotfish_plugin_background_waiting": (GAUGE, _PLUGIN, "Background work that waits"),
    "pilotfish_plugin_background_dropped": (COUNTER, _PLUGIN, "Background work for which there was no room"),
    "pilotfish_plugin_events": (COUNTER, ("plugin", "event"), "What plugins count themselves"),
}


def definitions(specs: Iterable[FeatureSpec]) -> MetricDefinitions:
    """The common metrics and those of the given features."""
    merged = dict(METRICS)
    for spec in specs:
        if spec.metrics:
            merged.update(resolve(spec.metrics))
    return merged
