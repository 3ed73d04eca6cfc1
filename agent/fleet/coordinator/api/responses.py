"""The JSON responses of the core endpoints. The OpenAPI description is derived from these types."""

from typing import Literal, TypedDict

from agent.core.units import Count


class Alive(TypedDict):
    status: Literal["ok"]
    id: str
    is_leader: bool


class Readiness(TypedDict):
    ready: bool
    reason: str


class CallerStatus(TypedDict):
    name: str
    role: str
    by: str
    """The authentication method: token, certificate, or empty for an anonymous caller."""
    can_view: bool
    can_operate: bool


class StoreStatus(TypedDict):
    kind: str
    available: bool
    problem: str


class ReplicaStatus(TypedDict):
    id: str
    address: str
    build: str
    started_at: float
    answers: bool


class Status(TypedDict):
    id: str
    is_leader: bool
    leader: str
    term: Count
    build: str
    uptime_s: float
    store: StoreStatus
    replicas: list[ReplicaStatus]


class Resigned(TypedDict):
    resigned: str
