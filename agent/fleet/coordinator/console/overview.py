"""The response of `GET /v1/overview`. The OpenAPI description is derived from these types."""

from typing import Literal, NotRequired, TypedDict

from agent.core.units import Count
from agent.fleet.control.core.components import CachingReport, ConsensusReport, EndpointPrediction, RoomsReport
from agent.fleet.control.core.health import ComponentState


class AgentRow(TypedDict):
    id: str
    region: str
    zone: str
    version: str
    state: str
    ready: bool
    reason: str
    silent_s: float
    started_at: float
    cpu: float | None
    memory: float | None
    process_cpu: float | None
    process_memory_bytes: Count | None
    ingress_per_s: float
    loop_lag_ms: float | None
    requests_per_s: float
    config: str


class ServiceRow(TypedDict):
    name: str
    requests_per_s: float
    errors_per_s: float
    in_flight: float
    queue: float
    agents: Count
    agents_missing_endpoints: Count
    hit_ratio: float | None
    p50_ms: float | None
    p99_ms: float | None


class Components(TypedDict):
    consensus: list[ConsensusReport]
    caching: CachingReport
    balancing: list[EndpointPrediction]
    rooms: dict[str, RoomsReport]


class Reading(TypedDict):
    title: str
    service: str
    """The slowest service, for the latency of the fleet or a region. Otherwise empty."""
    value: float | None
    overflow: bool
    """Whether `value` is null because it exceeds the histogram's last bound."""
    text: str
    target: float | None
    target_text: str
    met: bool | None
    """Null without a target or without data."""
    history: list[float | None]
    """Oldest first."""


class ScopeHealth(TypedDict):
    kind: Literal["fleet", "region", "service"]
    name: str
    readings: dict[str, Reading]


class ComponentHealth(TypedDict):
    name: str
    title: str
    panel: str
    state: ComponentState
    summary: str
    problems: list[str]


class Problem(TypedDict):
    source: str
    state: ComponentState
    text: str


class FleetHealth(TypedDict):
    status: Literal["healthy", "degraded"]
    """Degraded whenever there is a problem."""
    problems: list[Problem]
    components: list[ComponentHealth]
    scopes: list[ScopeHealth]
    """The fleet comes first."""
    missed_targets: list[str]


class Overview(Components):
    at: float
    counts: dict[str, Count]
    regions: dict[str, dict[str, Count]]
    agents: list[AgentRow]
    listed_since: NotRequired[float | None]
    """The coordinator's start, while agents that died before it would still be listed if the store were not in memory."""
    services: list[ServiceRow]
    health: FleetHealth
