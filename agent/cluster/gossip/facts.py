"""Typed values of gossiped state: health, load, breakers, endpoints, hot keys, cache use, round trips and service addresses.

Each fact is one key of an agent's state, encoded as a msgpack array in field order. Extra fields from newer agents are skipped and
missing fields take defaults. A wrong type or out-of-range value raises `UnreadableError`, and the host ignores the fact.

- `health`, urgent: level and reason.
- `endpoint:<service>:<port>`, urgent: an announced endpoint.
- `judge:<service>`, urgent: open breakers and ejections.
- `far:<region>:<part>` and `regions`, urgent: from gateways, remote endpoints and round-trip times.
- `load`: CPU, memory, queues and latency, in steps of 19%; about 20 reports a second in the whole cluster.
- `hot`: a Bloom filter of up to 768 hot cache keys.
- `cache` and `peers`: cache statistics, and round-trip times to up to 24 members.
- `seen`: departed origins whose invalidations are complete.

Agents reconcile their versioned facts by Scuttlebutt (van Renesse et al., 2008), with a random member every 0.5 s.
"""

from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct

from agent.cluster.gossip.messages import UNREADABLE, UnreadableError

Short = Annotated[str, Meta(max_length=128)]
Share = Annotated[float, Meta(ge=0.0)]
Count = Annotated[int, Meta(ge=0)]

HEALTH_LEVELS: Final = ("ok", "degraded", "unhealthy", "leaving")


class Health(Struct, frozen=True, array_like=True):
    """Key `health`. `level` indexes HEALTH_LEVELS. Urgent."""

    level: Annotated[int, Meta(ge=0, le=3)] = 0
    reason: Annotated[str, Meta(max_length=256)] = ""


class Latency(Struct, frozen=True, array_like=True):
    """One service's latency in seconds, as observed by this agent."""

    p50: Share = 0.0
    p99: Share = 0.0


class Load(Struct, frozen=True, array_like=True):
    """Key `load`, published through `damper.Damper`.

    `cpu` and `memory` are fractions of the limit. `loop_lag` is in seconds. `ai` is the fraction of processing capacity that the
    application reports through the admin API. `in_flight` and `queue` count requests at the local application.
    """

    cpu: Share = 0.0
    memory: Share = 0.0
    loop_lag: Share = 0.0
    in_flight: Count = 0
    queue: Count = 0
    ai: Share = 0.0
    latency: Annotated[dict[Short, Latency], Meta(max_length=32)] = {}
    network: Share = 0.0
    """The share of its bandwidth that the application reports using."""


BREAKER_CLOSED: Final = 0
BREAKER_OPEN: Final = 1
BREAKER_HALF_OPEN: Final = 2


class EndpointState(Struct, frozen=True, array_like=True):
    """An agent's circuit breaker and ejection state for one endpoint."""

    breaker: Annotated[int, Meta(ge=0, le=2)] = BREAKER_CLOSED
    ejected: bool = False


class EndpointReports(Struct, frozen=True, array_like=True):
    """Key `judge:<service>`. Endpoints that are ejected or whose breaker is not closed, by address. Urgent."""

    endpoints: Annotated[dict[Short, EndpointState], Meta(max_length=64)] = {}


class EndpointFact(Struct, frozen=True, array_like=True):
    """Key `endpoint:<service>:<port>`. An endpoint of this agent's local application. Urgent."""

    service: Short
    address: Short
    port: Annotated[int, Meta(ge=1, le=65535)]
    zone: Short = ""
    region: Short = ""
    tags: Annotated[dict[Short, Short], Meta(max_length=16)] = {}
    weight: Annotated[int, Meta(ge=0, le=1000)] = 1
    healthy: bool = True
    namespace: Short = ""
    """The announcing pod's Kubernetes namespace, if any."""


class RemoteEndpoints(Struct, frozen=True, array_like=True):
    """Key `far:<region>:<part>`. A region's endpoints, relayed by gateways to the agents of other regions. Urgent."""

    endpoints: Annotated[tuple[EndpointFact, ...], Meta(max_length=256)] = ()


class RemoteRegions(Struct, frozen=True, array_like=True):
    """Key `regions`, published by gateways.

    `own` is this region's name. `seconds` maps each region with a live gateway to the round-trip time to its nearest one, or 0 if
    unmeasured. `retired` names the regions that an operator has closed for good. `has_old_agents` is true while 0.9 runs in another
    region. Among the gateways of all regions, only that field is set, and it describes the publisher's own region.
    """

    own: Short = ""
    seconds: Annotated[dict[Short, Share], Meta(max_length=64)] = {}
    retired: Annotated[tuple[Short, ...], Meta(max_length=64)] = ()
    has_old_agents: bool = False


class HotKeys(Struct, frozen=True, array_like=True):
    """Key `hot`. A Bloom filter of the most requested cached keys (see `bloom`)."""

    bits: Annotated[bytes, Meta(max_length=2048)]
    hashes: Annotated[int, Meta(ge=1, le=16)]
    keys: Count = 0


class HotObjects(Struct, frozen=True, array_like=True):
    """Key `asked`. Reads per second of the agent's most requested objects, keyed by namespace, a zero byte and key."""

    rates: Annotated[dict[Annotated[bytes, Meta(max_length=1024)], Share], Meta(max_length=32)] = {}


class CacheUse(Struct, frozen=True, array_like=True):
    """Key `cache`. The cache's size, and its cumulative hits and lookups (`asked`)."""

    entries: Count = 0
    size_bytes: Count = 0
    hits: Count = 0
    asked: Count = 0


class RoundTrips(Struct, frozen=True, array_like=True):
    """Key `peers`. Smoothed probe round-trip times in seconds, for few enough members to fit a packet."""

    seconds: Annotated[dict[Short, Share], Meta(max_length=24)] = {}


Id = Annotated[int, Meta(ge=0, lt=2**53)]
ABSENT: Final = 0
"""Not in a group, or waiting to be added."""
LEARNER: Final = 1
VOTER: Final = 2
LEADER: Final = 3
CLIENT: Final = 4
"""Uses the group without becoming a member."""
MEMBER_ROLES: Final = ("absent", "learner", "voter", "leader", "client")


class ImpairedMember(Struct, frozen=True, array_like=True):
    """A member of a consensus group that is `down`, `read_only` or `behind`. `is_lasting`: for longer than a restart takes."""

    name: Annotated[str, Meta(max_length=253)]
    problem: Short
    is_lasting: bool
    is_voter: bool


class GroupHealth(Struct, frozen=True, array_like=True):
    """A leader's assessment. The group keeps committing if `can_lose` more voters fail. `nearly_full` names limits of the store."""

    voters: Count
    can_lose: Count
    impaired: tuple[ImpairedMember, ...] = ()
    nearly_full: tuple[Short, ...] = ()


class MemberInfo(Struct, frozen=True, array_like=True):
    """Key `seat:<group>`. An agent's membership in a consensus group. Urgent.

    - `group_id`: 0 if it is in no group.
    - `member`: the ID of its log.
    - `address`, `port`: its consensus listener.
    - `role`: an index into SEAT_ROLES.
    - `wants`: the highest role it accepts: LEARNER, VOTER or CLIENT.
    - `durable`: whether its log survives a restart.
    - `leaving`: whether it is about to stop permanently.
    - `expect`, `ballot`, `promised`: bootstrap state.
    - `tags`: a digest of the commands that its build supports.
    - `key`: its public key for Byzantine epochs. An agent without one does not support epochs.
    - `floor`: a group that it bootstraps starts its sequence numbers above this.
    - `founder`: it bootstrapped the group.
    - `health`: set by the leader.
    """

    group_id: Id = 0
    member: Id = 0
    address: Short = ""
    port: Annotated[int, Meta(ge=0, le=65535)] = 0
    role: Annotated[int, Meta(ge=0, le=4)] = ABSENT
    wants: Annotated[int, Meta(ge=0, le=4)] = CLIENT
    term: Count = 0
    priority: Annotated[int, Meta(ge=0, le=9)] = 1
    durable: bool = False
    leaving: bool = False
    expect: Count = 0
    ballot: Id = 0
    promised: Id = 0
    tags: Short = ""
    key: Annotated[bytes, Meta(max_length=64)] = b""
    floor: Annotated[int, Meta(ge=0, le=9_007_199_254_740_991)] = 0
    founder: bool = False
    health: GroupHealth | None = None


class RegionEndpoint(Struct, frozen=True, array_like=True):
    """Key `door:<group>`. An agent's listener for global consensus. Urgent.

    `member` is its region's actual or prospective ID in the global group. `group_id` is the global group that it promised to join, or 0.
    `leads` means that it leads its region. `name` identifies the agent when another member relays the fact.
    """

    member: Id = 0
    group_id: Id = 0
    address: Short = ""
    port: Annotated[int, Meta(ge=0, le=65535)] = 0
    leads: bool = False
    name: Short = ""


class RegionEndpoints(Struct, frozen=True, array_like=True):
    """Key `doors:<group>:<region>`. A region's global consensus endpoints, relayed by gateways to other regions' agents. Urgent."""

    doors: Annotated[tuple[RegionEndpoint, ...], Meta(max_length=16)] = ()


class CacheSharing(Struct, frozen=True, array_like=True):
    """Key `shares`. An agent's peer cache listener, and the namespaces (such as `http.web`) it shares within its region. Urgent."""

    address: Short
    port: Annotated[int, Meta(ge=1, le=65535)]
    spaces: Annotated[tuple[Annotated[str, Meta(max_length=160)], ...], Meta(max_length=64)] = ()
    compares: Annotated[tuple[Annotated[str, Meta(max_length=160)], ...], Meta(max_length=64)] = ()
    """The namespaces whose records conditional writes must look for at it, also while it drains and `spaces` is empty."""


class CoordinatorEndpoint(Struct, frozen=True, array_like=True):
    """Key `chair`. A coordinator's listener for agents, and whether it is the leader. Urgent."""

    address: Short
    port: Annotated[int, Meta(ge=1, le=65535)]
    leads: bool = False


Fact = (
    Health
    | Load
    | EndpointReports
    | EndpointFact
    | RemoteEndpoints
    | RemoteRegions
    | HotKeys
    | HotObjects
    | CacheUse
    | RoundTrips
    | MemberInfo
    | RegionEndpoint
    | RegionEndpoints
    | CacheSharing
    | CoordinatorEndpoint
)

_KINDS: Final[dict[str, type[Fact]]] = {
    "health": Health,
    "load": Load,
    "judge": EndpointReports,
    "endpoint": EndpointFact,
    "far": RemoteEndpoints,
    "regions": RemoteRegions,
    "hot": HotKeys,
    "asked": HotObjects,
    "cache": CacheUse,
    "peers": RoundTrips,
    "seat": MemberInfo,
    "door": RegionEndpoint,
    "doors": RegionEndpoints,
    "shares": CacheSharing,
    "chair": CoordinatorEndpoint,
}
_encoder = msgspec.msgpack.Encoder()


def encode(fact: Fact) -> bytes:
    """Encode a fact as a gossip value."""
    return _encoder.encode(fact)


def decode(key: str, value: bytes) -> Fact | None:
    """Decode a gossip value, or return None for an unknown kind. Raises UnreadableError, naming the key."""
    kind = _KINDS.get(key.partition(":")[0])
    if kind is None:
        return None
    try:
        return msgspec.msgpack.decode(value, type=kind)
    except UNREADABLE as error:
        raise UnreadableError(f"{key}: {error}") from None


def readable(key: str, value: bytes) -> Fact | None:
    """Like `decode`, but return None for a malformed value, which was already counted on receipt."""
    try:
        return decode(key, value)
    except UnreadableError:
        return None
