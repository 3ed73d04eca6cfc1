"""The JSON responses about shard sets. The OpenAPI description is derived from these types."""

from typing import Any, NotRequired, TypedDict

from agent.core.placement.model import Move


class SliceView(TypedDict):
    start: int
    end: int
    owners: list[str]
    generation: int
    to: list[str]
    load: float


class PlanView(TypedDict):
    reason: str
    moves: tuple[Move, ...]
    splits: int
    merges: int
    keys_moved: NotRequired[float]
    keys_forced: NotRequired[float]
    imbalance_before: NotRequired[float]
    imbalance_after: NotRequired[float]


class AppliedPlanView(TypedDict):
    at: float
    version: int
    plan: PlanView


class MemberView(TypedDict):
    id: str
    zone: str
    address: str
    state: str
    up: bool
    is_canary: bool
    slices: int
    keys: float
    load: float
    requests_per_s: float
    map_version: int


class KeyView(TypedDict):
    slot: int
    owners: list[str]


class SetSummary(TypedDict):
    name: str
    mode: str
    version: int
    owners: int
    slices: int
    moving: int
    pinned: int
    imbalance: float
    warnings: list[str]
    mode_declared_by: str


class ShardSets(TypedDict):
    sets: list[SetSummary]
    drained: list[str]
    removed: list[str]


class ShardSet(TypedDict):
    name: str
    mode: str
    version: int
    owners: int
    slices: list[SliceView]
    moving: int
    pinned: int
    imbalance: float
    warnings: list[str]
    mode_declared_by: str
    policy: dict[str, Any]
    members: list[MemberView]
    plans: list[AppliedPlanView]
    key: NotRequired[KeyView]


class OwnerOverrides(TypedDict):
    drained: bool
    removed: bool
