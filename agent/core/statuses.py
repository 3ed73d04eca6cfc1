"""The JSON that compiled modules report. The types are defined here, because compilation drops the annotations that OpenAPI needs."""

from typing import Literal, NotRequired, TypedDict

from agent.core.units import Count

BreakerState = Literal["closed", "open", "half-open"]
EndpointCondition = Literal["usable", "unhealthy", "ejected", "breaker open", "throttled"]


class EndpointStatus(TypedDict):
    address: str
    zone: str
    region: str
    origin: str
    weight: Count
    condition: EndpointCondition
    usable: bool
    """Whether the balancer may pick it. If too few endpoints are healthy, that includes others."""
    healthy: bool
    ejected_for_s: float
    ejections: Count
    breaker: BreakerState
    latency_ms: float | None
    """The moving average of its time to a response head."""
    ewma_ms: float
    """The balancer's estimate, which includes penalties for failures."""
    measured: bool
    reported_load: NotRequired[dict[str, float]]
    in_flight: Count
    cost: float
    requests: Count
    failures: Count


class RouteBreaker(TypedDict):
    route: str
    breaker: BreakerState


class UpstreamSummary(TypedDict):
    name: str
    policy: str
    in_flight: Count
    panic: bool
    breaker: BreakerState
    route_breakers: list[RouteBreaker]
    concurrency_limit: float
    retries_in_flight: Count
    refused: dict[str, Count]


class UpstreamStatus(UpstreamSummary):
    endpoints: list[EndpointStatus]


class PeerLinkStatus(TypedDict):
    connected: bool
    outgoing: bool
    incoming: bool
    waiting_bytes: Count
    identity: str
