"""Metrics of model traffic. The `gen_ai_` ones are OpenTelemetry's GenAI metrics under their Prometheus names."""

from typing import Final

from agent.framework.metrics import COUNTER, GAUGE, HISTOGRAM, MetricDefinitions

_CALL: Final = ("service", "gen_ai_operation_name", "gen_ai_provider_name", "gen_ai_request_model")
METRICS: Final[MetricDefinitions] = {
    "gen_ai_server_request_duration_seconds": (HISTOGRAM, (*_CALL, "error_type"), "Duration of model calls, to the end of the response"),
    "gen_ai_server_time_to_first_token_seconds": (HISTOGRAM, _CALL, "Time from a streaming request's arrival to its first token"),
    "gen_ai_server_time_per_output_token_seconds": (HISTOGRAM, _CALL, "Mean time between the tokens of a stream, after the first"),
    "gen_ai_client_token_usage": (HISTOGRAM, (*_CALL, "gen_ai_token_type"), "Tokens per call, if the server reported them"),
    "pilotfish_model_tokens": (
        COUNTER,
        (*_CALL, "gen_ai_token_type", "source"),
        "Input, output and cached tokens, reported by the server or estimated. Cached tokens are part of the input",
    ),
    "pilotfish_model_fallbacks": (
        COUNTER,
        ("service", "fallback"),
        "Model calls that failed before the first token and were sent elsewhere",
    ),
    "pilotfish_model_unread_requests": (COUNTER, ("service", "reason"), "Model calls that were forwarded without reading the prompt"),
    "pilotfish_model_server_requests": (
        GAUGE,
        ("service", "endpoint", "state"),
        "Running and waiting requests that a model server reports",
    ),
    "pilotfish_model_server_kv_cache_ratio": (
        GAUGE,
        ("service", "endpoint"),
        "The share of its KV cache that a model server reports in use",
    ),
}
