"""The JSON responses about rollouts and restarts. The OpenAPI description is derived from these types."""

from typing import Any, Literal, TypedDict

from agent.core.units import Count
from agent.fleet.coordinator.rollouts.model import Phase


class Evidence(TypedDict):
    errors: float
    slow: float
    threshold: float


class HistoryEntry(TypedDict):
    at: float
    share: float
    action: str
    reason: str
    actor: str


class RolloutStatus(TypedDict):
    service: str
    to: str
    phase: Phase
    state: str
    """The phase in words, or "ended"."""
    actions: list[str]
    warnings: list[str]
    is_ended: bool
    is_paused_by_hand: bool
    shard_set: str
    declared_by: str
    share: float
    step: Count
    steps: Count
    now: str
    requests: Count
    evidence: Evidence
    missing: list[str]
    unreachable: list[str]
    refused: dict[str, str]
    plan: dict[str, Any]
    history: list[HistoryEntry]


class RestartStatus(TypedDict):
    phase: Literal["none", "running", "paused", "done", "failed"]
    started_at: float
    total: Count
    done: Count
    restarting: list[str]
    lost: list[str]
    reason: str
    plan: dict[str, Any]
