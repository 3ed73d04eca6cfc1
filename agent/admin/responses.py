"""The JSON responses of the admin API's common routes. The OpenAPI description is derived from these types."""

from typing import Literal, NotRequired, TypedDict

from agent.cache.statuses import CacheStatus
from agent.core.statuses import CollectorStatus, MemoryUsage, ReloadStatus
from agent.core.units import Count
from agent.proxy.plugins.status import PluginHealth


class Error(TypedDict):
    error: str


class Alive(TypedDict):
    status: Literal["ok"]
    id: str


class Readiness(TypedDict):
    ready: bool
    reason: str


class CachedResponse(TypedDict):
    service: str
    host: str
    target: str
    status: Count
    bytes: Count
    hits: Count
    ttl_s: float
    tags: list[str]


class CacheListing(TypedDict, total=False):
    listing: list[CachedResponse]


class Cache(CacheStatus, CacheListing):
    pass


class RegionAcks(TypedDict):
    acked: Count
    expected_acks: Count


class PurgeAcks(TypedDict, total=False):
    acked: Count
    expected_acks: Count
    missing: list[str]
    early: list[str]
    context: str
    regions: dict[str, RegionAcks]
    unreachable: list[str]


class Purged(PurgeAcks):
    purged: Count
    soft: bool


class LoadTaken(TypedDict):
    accepted: bool
    ttl_s: float


class ObjectivesAccepted(TypedDict):
    ttl_s: float


class ServiceRoutes(TypedDict):
    service: str
    hosts: list[str]
    routes: list[str]


class ServiceTotals(TypedDict):
    """A quantile is null above the last bucket, and absent without requests.

    `kept_apart` counts the responses that the cache did not share, by the header or cookie that prevented it.
    """

    requests: Count
    failed: Count
    in_flight: Count
    outcomes: dict[str, Count]
    classes: dict[str, Count]
    flags: dict[str, Count]
    retries: Count
    kept_apart: NotRequired[dict[str, Count]]
    p50_ms_at_most: NotRequired[float | None]
    p99_ms_at_most: NotRequired[float | None]


class Status(TypedDict):
    """Each feature adds its own fields."""

    id: str
    uptime_s: float
    draining: bool
    in_flight: Count
    reload: ReloadStatus
    ineffective_settings: NotRequired[list[str]]
    exposures: NotRequired[list[str]]
    refused_writes: NotRequired[list[str]]
    memory_pressure: NotRequired[MemoryUsage]
    plugins: dict[str, PluginHealth]
    services: dict[str, ServiceTotals]


class Withdrawn(TypedDict):
    status: Literal["withdrawn"]


class Draining(TypedDict):
    status: Literal["draining"]


class Loop(TypedDict):
    lag_s: float
    lag_max_s: float
    tasks: Count
    connections: Count
    timers: Count
    gc: CollectorStatus
