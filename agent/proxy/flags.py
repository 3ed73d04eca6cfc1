"""Response flags that explain why the agent generated a response. They match Envoy's where an equivalent exists."""

from typing import Final

NO_ROUTE: Final = "NR"
NO_HEALTHY: Final = "UH"
OVERFLOW: Final = "UO"
BREAKER_OPEN: Final = "CB"
LOAD_SHED: Final = "LS"
RATE_LIMITED: Final = "RL"
UPSTREAM_UNREACHABLE: Final = "UF"
UPSTREAM_RESET: Final = "UC"
UPSTREAM_TIMEOUT: Final = "UT"
UPSTREAM_PROTOCOL_ERROR: Final = "UPE"
DOWNSTREAM_PROTOCOL_ERROR: Final = "DPE"
DOWNSTREAM_CLOSED: Final = "DC"
DOWNSTREAM_TIMEOUT: Final = "DT"
BODY_TOO_LARGE: Final = "BL"
FAULT_INJECTED: Final = "FI"
ONLY_IF_CACHED: Final = "OIC"
LOOP: Final = "LP"
CONNECTIONS_MAX: Final = "CX"
PLUGIN: Final = "PL"
DRAINING: Final = "DR"
DEADLINE: Final = "DE"
SHARD_ELSEWHERE: Final = "SE"
SHARD_MOVING: Final = "SM"
DENIED: Final = "AD"
OUT_OF_MEMORY: Final = "OM"

MEANING: Final[dict[str, str]] = {
    DENIED: "the mTLS mode or the authorization rules deny the caller",
    OUT_OF_MEMORY: "the agent is close to its memory limit",
    NO_ROUTE: "no service or route matches the request",
    NO_HEALTHY: "the service has no healthy endpoint",
    OVERFLOW: "a service limit (requests, connections, pending requests) is reached",
    BREAKER_OPEN: "the service's circuit breaker is open",
    LOAD_SHED: "the adaptive concurrency limit shed the request",
    RATE_LIMITED: "a rate limit is exceeded",
    UPSTREAM_UNREACHABLE: "no connection to the upstream",
    UPSTREAM_RESET: "the upstream closed the connection early",
    UPSTREAM_TIMEOUT: "the upstream did not answer in time",
    UPSTREAM_PROTOCOL_ERROR: "the upstream's response is not valid HTTP",
    DOWNSTREAM_PROTOCOL_ERROR: "the client's request is not valid HTTP",
    DOWNSTREAM_CLOSED: "the client disconnected before the response was complete",
    DOWNSTREAM_TIMEOUT: "the client did not send its request in time",
    BODY_TOO_LARGE: "the request body is larger than allowed",
    FAULT_INJECTED: "a configured fault",
    ONLY_IF_CACHED: "the client asked for a stored response and there is none",
    LOOP: "the request has passed through this agent before",
    CONNECTIONS_MAX: "the listener has reached its connection limit",
    PLUGIN: "a plugin answered, or a required plugin failed",
    DRAINING: "the agent is shutting down",
    DEADLINE: "the client's deadline has passed",
    SHARD_ELSEWHERE: "the key's shard belongs to another instance, or currently has no owner",
    SHARD_MOVING: "no owner of the key's shard responded in time",
}
