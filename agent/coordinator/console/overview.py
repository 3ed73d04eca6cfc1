"""The response of `GET /v1/overview`. The OpenAPI description is derived from these types."""

from typing import TypedDict

from agent.core.control.components import CachingReport, ConsensusReport, EndpointPrediction, RoomsReport
from agent.core.units import Count


class AgentRow(TypedDict):
    id: str
    region: str
    zone: str
    version: str
    state: str
    ready: bool
    why: str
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
    short: Count
    hit_ratio: float | None
    p50_ms: float | None
    p99_ms: float | None


class Components(TypedDict):
    consensus: list[ConsensusReport]
    caching: CachingReport
    balancing: list[EndpointPrediction]
    rooms: dict[str, RoomsReport]


class Overview(Components):
    at: float
    counts: dict[str, Count]
    regions: dict[str, dict[str, Count]]
    agents: list[AgentRow]
    services: list[ServiceRow]
