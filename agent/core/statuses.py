"""The JSON that compiled modules and the runtime report.

The types are defined apart from that code, because compilation drops the annotations that OpenAPI needs, and the CLI must import them
quickly.
"""

from typing import Annotated, Final, Literal, NotRequired, TypedDict

from agent.core.schema import choice
from agent.core.units import Count

RELOAD_RESULTS: Final = ("ok", "unchanged", "refused", "invalid", "failed")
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
    consecutive_failures: NotRequired[Count]
    """Since its last success."""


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


class ReloadStatus(TypedDict):
    result: Annotated[str, choice(RELOAD_RESULTS)]
    generation: Count
    at: float
    problems: list[str]
    cause: NotRequired[str]
    counts: dict[str, Count]


class MemoryUsage(TypedDict):
    used_bytes: Count
    limit_bytes: Count


class CollectorStatus(TypedDict):
    collections: list[Count]
    collected: list[Count]
    pause_s: float
    pause_max_s: float
    frozen: Count
    enabled: bool


class StreamedEvent(TypedDict):
    """The fields that all server-sent events share. `at` is Unix time."""

    id: str
    at: float
    kind: str


class EventGap(TypedDict):
    """Stands for the events that a resumed stream has lost. `missed` is null if their number is unknown."""

    missed: Count | None
