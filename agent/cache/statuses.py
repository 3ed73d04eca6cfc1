"""The JSON that the compiled stores report. The types are defined here, because compilation drops the annotations that OpenAPI needs."""

from typing import TypedDict

from agent.cache.objects.core.config import DataType
from agent.core.units import Count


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
