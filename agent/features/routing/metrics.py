"""Metrics of model traffic. The `gen_ai_` ones are OpenTelemetry's GenAI metrics under their Prometheus names."""

from typing import TYPE_CHECKING, Final

from agent.framework.metrics import MetricDefinitions, MetricSource

if TYPE_CHECKING:
    from agent.proxy.inference.core.server_load import ServerLoad
    from agent.proxy.inference.core.stats import CallStats, ServiceStats
    from agent.proxy.upstream.shared_limits import RedisLimits


METRICS: Final[MetricDefinitions] = {}
CALLS: MetricSource[CallStats] = MetricSource(METRICS, "service", "gen_ai_operation_name", "gen_ai_provider_name", "gen_ai_request_model")
SERVICE: MetricSource[ServiceStats] = MetricSource(METRICS, "service")
SERVER: MetricSource[ServerLoad] = MetricSource(METRICS, "service", "endpoint")
LIMITS: MetricSource[RedisLimits] = MetricSource(METRICS)

CALLS.histogram(
    "gen_ai_server_request_duration_seconds",
    "Duration of model calls, to the end of the response",
    lambda calls: calls.durations,
    by="error_type",
)
CALLS.histogram(
    "gen_ai_server_time_to_first_token_seconds",
    "Time from a streaming request's arrival to its first token",
    lambda calls: calls.first_token,
)
CALLS.histogram(
    "gen_ai_server_time_per_output_token_seconds",
    "Mean time between the tokens of a stream, after the first",
    lambda calls: calls.per_token,
)
CALLS.histogram(
    "gen_ai_client_token_usage", "Tokens per call, if the server reported them", lambda calls: calls.usage, by="gen_ai_token_type"
)
CALLS.counter(
    "pilotfish_model_tokens",
    "Input, output and cached tokens, reported by the server or estimated. Cached tokens are part of the input",
    lambda calls: calls.tokens,
    by=("gen_ai_token_type", "source"),
)
SERVICE.counter(
    "pilotfish_model_fallbacks",
    "Model calls that failed before the first token and were sent elsewhere",
    lambda stats: stats.fallbacks,
    by="fallback",
)
SERVICE.counter(
    "pilotfish_model_fallbacks_skipped",
    "Model calls that failed before the first token and could not use their fallback",
    lambda stats: stats.fallbacks_skipped,
    by="reason",
)
LIMITS.counter(
    "pilotfish_model_shared_limit_errors", "Charges to a shared token limit that did not reach Redis", lambda limits: limits.errors
)
SERVICE.counter(
    "pilotfish_model_unread_requests", "Model calls that were forwarded without reading the prompt", lambda stats: stats.unread, by="reason"
)
SERVER.gauge(
    "pilotfish_model_server_requests",
    "Running and waiting requests that a model server reports",
    lambda load: {"running": load.running, "waiting": load.waiting},
    by="state",
)
SERVER.gauge(
    "pilotfish_model_server_kv_cache_ratio", "The share of its KV cache that a model server reports in use", lambda load: load.kv_cache
)
