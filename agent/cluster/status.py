"""The JSON that a cluster node reports about itself and other members."""

from typing import Annotated, Literal, NotRequired, TypedDict

from msgspec import Meta

from agent.cluster.swim.messages import STATE_NAMES
from agent.core.schema import choice
from agent.core.statuses import BreakerState
from agent.core.units import Count

MemberState = Annotated[str, choice(STATE_NAMES)]


class HealthStatus(TypedDict):
    level: str
    reason: str


class Latency(TypedDict):
    p50_ms: float
    p99_ms: float


class LoadStatus(TypedDict):
    cpu: float
    memory: float
    loop_lag_s: float
    in_flight: Count
    queue: Count
    ai: float
    latency: dict[str, Latency]


class CacheUseStatus(TypedDict):
    entries: Count
    bytes: Count
    hits: Count
    asked: Count


class HotKeysStatus(TypedDict):
    keys: Count
    bits: Count


class GatewayMember(TypedDict):
    name: str
    address: str
    region: str
    state: MemberState
    since_s: float
    rtt_ms: float | None


class Member(GatewayMember):
    zone: str
    incarnation: Count
    roles: list[str]
    admin: str
    tags: dict[str, str]
    versions: dict[str, str | float]
    health: HealthStatus | None
    load: LoadStatus | None
    cache: CacheUseStatus | None
    hot: HotKeysStatus | None


class Announcement(TypedDict):
    service: str
    address: str
    weight: Count
    healthy: bool
    tags: dict[str, str]


class EndpointReport(TypedDict):
    service: str
    address: str
    breaker: BreakerState
    ejected: bool


class MemberDetails(Member):
    """Adds the fields that the mesh view shows apart from the member."""

    peers_ms: dict[str, float] | None
    announced: list[Announcement]
    judgements: list[EndpointReport]


class LocalMember(TypedDict):
    name: str
    address: str
    region: str
    zone: str
    cluster: str
    preset: str
    incarnation: Count
    encrypted: bool
    health_score: Annotated[int, Meta(ge=0, le=8)]
    health: HealthStatus
    problem: str


class KeyStatus(TypedDict):
    fingerprint: str
    bits: Count
    primary: bool


class WanPool(TypedDict):
    name: str
    members: list[GatewayMember]
    gossip: dict[str, float]
    invalidations: dict[str, float]


class NodeSummary(TypedDict):
    self: LocalMember
    keys: list[KeyStatus]
    gossip: dict[str, float]
    invalidations: dict[str, float]
    wan: WanPool | None


class NodeSnapshot(NodeSummary):
    members: list[MemberDetails]


class Wan(TypedDict):
    region: str
    gateway: bool
    regions: dict[str, float | None]
    members: list[GatewayMember] | None


class KeyUse(TypedDict):
    fingerprint: str
    primary: bool
    members: Count
    encrypting_members: Count


class Acknowledgements(TypedDict):
    acknowledged: Count
    expected_acks: Count


class KeysChanged(Acknowledgements):
    op: str
    scope: Literal["cluster", "local"]
    errors: dict[str, str]
    left: list[str]
    keys: list[KeyUse]
    regions: NotRequired[dict[str, Acknowledgements]]
