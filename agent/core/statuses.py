"""The JSON that compiled modules report. The types are defined here, because compilation drops the annotations that OpenAPI needs."""

from typing import Literal, NotRequired, TypedDict

from agent.core.objects.config import DataType
from agent.core.units import Count

BreakerState = Literal["closed", "open", "half-open"]


class EndpointStatus(TypedDict):
    address: str
    zone: str
    region: str
    origin: str
    weight: Count
    usable: bool
    healthy: bool
    ejected_for_s: float
    ejections: Count
    breaker: BreakerState
    ewma_ms: float
    measured: bool
    reported_load: NotRequired[dict[str, float]]
    in_flight: Count
    cost: float
    requests: Count
    failures: Count


class UpstreamSummary(TypedDict):
    name: str
    policy: str
    in_flight: Count
    panic: bool
    breaker: BreakerState
    concurrency_limit: float
    retries_in_flight: Count
    refused: dict[str, Count]


class UpstreamStatus(UpstreamSummary):
    endpoints: list[EndpointStatus]


class CacheCounts(TypedDict):
    entries: Count
    bytes: Count
    inserts: Count
    evictions: Count
    purged: Count
    rejected: Count


class CacheTotals(TypedDict):
    policy: str
    size_bytes: Count
    used_bytes: Count
    entries: Count


class CacheStatus(CacheTotals):
    filling_bytes: Count
    services: dict[str, CacheCounts]


class NamespaceStatus(CacheCounts):
    data_type: DataType
    quota_bytes: Count


class ObjectStoreStatus(CacheTotals):
    namespaces: dict[str, NamespaceStatus]


class PeerLinkStatus(TypedDict):
    connected: bool
    outgoing: bool
    incoming: bool
    waiting_bytes: Count
    identity: str
