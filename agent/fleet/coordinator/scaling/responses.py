"""The JSON responses about scaling. The OpenAPI description is derived from these types."""

from typing import Any, TypedDict

from msgspec import Struct, field

from agent.fleet.coordinator.scaling.policy import ScalingStatus


class Scaling(ScalingStatus, frozen=True, kw_only=True):
    predicted_load: float | None = field(default=None, name="predicted_load")
    replica_capacity: float = field(default=0.0, name="replica_capacity")
    preemptions_per_hour: float = field(default=0.0, name="preemptions_per_hour")
    pending_replicas: int | None = field(default=None, name="pending_replicas")
    """Declared again, so that these four do not inherit their stored names."""
    service: str
    apply: bool
    problem: str
    policy: dict[str, Any]
    declared_by: str
    overridden_by: str


class Hour(Struct, frozen=True):
    """One hour of the capacity plan, starting at Unix time `at`. The other fields are (low, expected, high)."""

    at: int
    load: tuple[float, float, float]
    replicas: tuple[int, int, int] | None
    price_hour: tuple[float, float, float] | None


class CapacityPlan(TypedDict):
    service: str
    hours: list[Hour]
    why: str


class ScalingGone(TypedDict):
    removed: str
