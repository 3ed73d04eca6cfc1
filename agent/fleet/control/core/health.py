"""Performance targets, and the health of the ten components."""

from collections.abc import Sequence
from typing import Annotated, Literal, NamedTuple

from msgspec import Meta, Struct

from agent.core.units import Duration

ComponentState = Literal["off", "healthy", "degraded", "failing"]
Percentage = Annotated[float, Meta(ge=0, le=100)]
Milliseconds = Annotated[float, Meta(ge=0, le=86_400_000)]


class PerformanceTargets(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The targets in the console and ``fleet status``. Each one that is unset is the strictest that an application has declared."""

    min_availability: Percentage | None = None
    """The percentage of requests that do not fail. 99.9 unless an application declares more."""
    max_latency_ms: Milliseconds | None = None
    """For the slowest service's p99 time to the first byte."""
    target_cache_hit_rate: Percentage | None = None
    """The percentage of HTTP cache lookups and object reads that hit."""
    max_replication_lag_ms: Milliseconds | None = None
    """For the p99 delay of document changes between replicas. 500 unless an application declares less."""
    max_consensus_latency_ms: Milliseconds | None = None
    """For the p99 of writes to a region's consensus group."""


class ServiceObjective(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One service's own targets in the console and ``fleet status``."""

    availability: Percentage | None = None
    """The percentage of its requests that end without a 5xx, a gRPC server error, a broken stream or a hang."""
    latency: Duration | None = None
    """The time within which ``latency_percentile`` percent of its requests get their first byte."""
    latency_percentile: Percentage = 99.0
    """The percentile that ``latency`` bounds."""


class Finding(NamedTuple):
    """The result of checking a component that is in use. `summary` is its one figure, with the unit."""

    summary: str
    warnings: Sequence[str] = ()
    failures: Sequence[str] = ()

    @property
    def state(self) -> ComponentState:
        if self.failures:
            return "failing"
        return "degraded" if self.warnings else "healthy"
