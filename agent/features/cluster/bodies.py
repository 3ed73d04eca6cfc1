"""The JSON requests and responses of the `/cluster` routes. The OpenAPI description is derived from these types."""

from typing import Annotated, Final, Literal, TypedDict

from agent.cluster.status import HealthStatus, KeyStatus, LocalMember, Member, MemberState, NodeSummary
from agent.core.schema import choice
from agent.core.statuses import BreakerState, EndpointStatus, StreamedEvent, UpstreamSummary
from agent.core.units import Count

KEY_OPERATIONS: Final = ("list", "install", "use", "remove")
STATUS: Final = {"clustered": bool}
"""The types of the feature's fields in `GET /status`."""


class KeyChange(TypedDict, total=False):
    op: Annotated[str, choice(KEY_OPERATIONS)]
    key: str
    force: bool


class MemberName(TypedDict, total=False):
    member: str


class MemberCounts(TypedDict):
    alive: Count
    suspect: Count
    dead: Count
    left: Count


class Cluster(NodeSummary):
    members: list[Member]
    counts: MemberCounts


class UnhealthyMember(HealthStatus):
    name: str
    state: MemberState


class ClusterHealth(TypedDict):
    name: str
    health: HealthStatus
    health_score: Count
    problem: str
    failing_announcements: list[str]
    encrypted: bool
    counts: MemberCounts
    unhealthy_members: list[UnhealthyMember]


class Keys(TypedDict):
    encrypted: bool
    keys: list[KeyStatus]


class Holders(TypedDict):
    service: str
    url: str
    members: list[str]
    reporting_members: Count


class Left(TypedDict):
    status: Literal["left"]


class Ping(TypedDict):
    member: str
    rtt_ms: float


class Removed(TypedDict):
    member: str
    state: Literal["left"]


class LatencyMatrix(TypedDict):
    by: Literal["member", "zone"]
    names: list[str]
    ms: list[list[float | None]]


class PeerReport(TypedDict):
    member: str
    breaker: BreakerState
    ejected: bool


class MeshEndpoint(EndpointStatus):
    announced_by: str
    peer_reports: list[PeerReport]


class MeshService(UpstreamSummary):
    endpoints: list[MeshEndpoint]


class MeshView(TypedDict):
    self: LocalMember
    counts: MemberCounts
    members: list[Member]
    latency: LatencyMatrix
    services: list[MeshService]


class MemberEventText(TypedDict):
    member: str
    detail: str


class MemberEvent(StreamedEvent, MemberEventText):
    pass
