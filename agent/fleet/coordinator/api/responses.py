"""The JSON responses of the core, agent and model endpoints. The OpenAPI description is derived from these types."""

from typing import Annotated, Any, Final, Literal, TypedDict

from agent.core.schema import choice
from agent.core.statuses import StreamedEvent
from agent.core.units import Count

STATES: Final = ("alive", "suspect", "dead", "left")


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


class Agent(TypedDict):
    id: str
    region: str
    zone: str
    version: str
    started_at: float
    addresses: dict[str, str]
    state: Annotated[str, choice(STATES)]
    draining: bool
    restarts: Count
    silent_s: float
    sections: dict[str, Any]


class Ordered(TypedDict):
    id: str
    order: str


class ModelVersion(TypedDict):
    version: Count
    trained_at: float
    samples: Count
    compared: Count
    loss: float | None
    rules: dict[str, float]


class ModelStatus(TypedDict):
    name: str
    state: Literal["rules", "shadow", "active"]
    samples: Count
    active: ModelVersion | None
    shadow: ModelVersion | None
    error: str
    verdict: str


class FleetEventText(TypedDict):
    subject: str
    text: str


class FleetEvent(StreamedEvent, FleetEventText):
    pass
