"""Typed values of gossiped state: health, load, breakers, endpoints, hot keys, cache use, round trips and service addresses.

Each fact is one key of an agent's state, encoded as a msgpack array in field order. Extra fields from newer agents are skipped and
missing fields take defaults. A wrong type or out-of-range value raises `UnreadableError`, and the host ignores the fact.
"""

from typing import Annotated, Final, TypeVar

import msgspec
from msgspec import Meta, Struct

from agent.core.gossip.messages import UNREADABLE, UnreadableError

Short = Annotated[str, Meta(max_length=128)]
Share = Annotated[float, Meta(ge=0.0)]
Count = Annotated[int, Meta(ge=0)]

HEALTH_LEVELS: Final = ("ok", "degraded", "unhealthy", "leaving")


class Health(Struct, frozen=True, array_like=True):
    """Key `health`. level: an index of HEALTH_LEVELS. Urgent."""

    level: Annotated[int, Meta(ge=0, le=3)] = 0
    reason: Annotated[str, Meta(max_length=256)] = ""


class Latency(Struct, frozen=True, array_like=True):
    """Of one service as this agent sees it; seconds."""

    p50: Share = 0.0
    p99: Share = 0.0


class Load(Struct, frozen=True, array_like=True):
    """Key `load`. cpu, memory: share of the limit, 1.0 is all of it. loop_lag: seconds. ai: share of what the application's own
    processing can take, as it reports over the admin API (1.0: all of it). in_flight, queue: requests at the local application.
    Published through `damper.Damper`."""

    cpu: Share = 0.0
    memory: Share = 0.0
    loop_lag: Share = 0.0
    in_flight: Count = 0
    queue: Count = 0
    ai: Share = 0.0
    latency: Annotated[dict[Short, Latency], Meta(max_length=32)] = {}
    network: Share = 0.0
    """The share of its bandwidth that the application reports using. Older agents ignore this trailing field."""


BREAKER_CLOSED: Final = 0
BREAKER_OPEN: Final = 1
BREAKER_HALF_OPEN: Final = 2


class EndpointState(Struct, frozen=True, array_like=True):
    """What an agent has come to think of one endpoint."""

    breaker: Annotated[int, Meta(ge=0, le=2)] = BREAKER_CLOSED
    ejected: bool = False


class EndpointReports(Struct, frozen=True, array_like=True):
    """Key `judge:<service>`. By address; only those that are not closed and in. Urgent."""

    endpoints: Annotated[dict[Short, EndpointState], Meta(max_length=64)] = {}


class EndpointFact(Struct, frozen=True, array_like=True):
    """Key `endpoint:<service>:<port>`. An application that this agent stands beside. Urgent."""

    service: Short
    address: Short
    port: Annotated[int, Meta(ge=1, le=65535)]
    zone: Short = ""
    region: Short = ""
    tags: Annotated[dict[Short, Short], Meta(max_length=16)] = {}
    weight: Annotated[int, Meta(ge=0, le=1000)] = 1
    healthy: bool = True


class RemoteEndpoints(Struct, frozen=True, array_like=True):
    """Key `far:<region>:<part>`. Endpoints of a whole region, as its gateways tell other regions and those tell their agents. Urgent."""

    endpoints: Annotated[tuple[EndpointFact, ...], Meta(max_length=256)] = ()


class RemoteRegions(Struct, frozen=True, array_like=True):
    """Key `regions`. From gateways: what others call this region, and the other regions with a gateway that is there, with the round trip
    to the nearest of theirs, seconds (0: not measured)."""

    own: Short = ""
    seconds: Annotated[dict[Short, Share], Meta(max_length=64)] = {}


class HotKeys(Struct, frozen=True, array_like=True):
    """Key `hot`. A Bloom filter of the keys that are asked for most and held; see `bloom`."""

    bits: Annotated[bytes, Meta(max_length=2048)]
    hashes: Annotated[int, Meta(ge=1, le=16)]
    keys: Count = 0


class HotObjects(Struct, frozen=True, array_like=True):
    """Key `asked`. The objects that an agent is asked for most: namespace, zero octet and key → reads a second."""

    rates: Annotated[dict[Annotated[bytes, Meta(max_length=1024)], Share], Meta(max_length=32)] = {}


class CacheUse(Struct, frozen=True, array_like=True):
    """Key `cache`. What the agent's store holds, and how many requests it was asked for and answered since the start."""

    entries: Count = 0
    size_bytes: Count = 0
    hits: Count = 0
    asked: Count = 0


class RoundTrips(Struct, frozen=True, array_like=True):
    """Key `peers`. By member, the smoothed round trip of our probes, seconds; a few members at most, so that it fits a packet."""

    seconds: Annotated[dict[Short, Share], Meta(max_length=24)] = {}


Id = Annotated[int, Meta(ge=0, lt=2**53)]
ABSENT: Final = 0
"""It is of no group (yet), or waits to be let in."""
LEARNER: Final = 1
VOTER: Final = 2
LEADER: Final = 3
CLIENT: Final = 4
"""It asks, and wants to be no member."""
SEAT_ROLES: Final = ("absent", "learner", "voter", "leader", "client")


class MemberInfo(Struct, frozen=True, array_like=True):
    """Key `seat:<group>`. An agent's place in a consensus group. group_id: 0 where it is of none. member: the id of its log. address,
    port: where it hears members. role: of SEAT_ROLES; wants: the most that it may be, LEARNER, VOTER or CLIENT. expect, ballot, promised:
    of founding. durable: its log outlives the process. leaving: it is about to stop for good. tags: digest of what its build knows.
    key: public, by which a Byzantine epoch knows its word; an agent that tells none knows no epochs. floor: beyond which a group that it
    founds is to number; 0 from builds that begin with 1. Urgent."""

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


class RegionEndpoint(Struct, frozen=True, array_like=True):
    """Key `door:<group>`. Where an agent hears other regions' global group. member: of the global group that its region is, or would be;
    group_id: the global group's that it has promised to be of, 0 for none. leads: it leads its region. name: the agent's, where another
    tells of it. Urgent."""

    member: Id = 0
    group_id: Id = 0
    address: Short = ""
    port: Annotated[int, Meta(ge=0, le=65535)] = 0
    leads: bool = False
    name: Short = ""


class RegionEndpoints(Struct, frozen=True, array_like=True):
    """Key `doors:<group>:<region>`. A region's doors, as its gateways tell other regions and those tell their agents. Urgent."""

    doors: Annotated[tuple[RegionEndpoint, ...], Meta(max_length=16)] = ()


class CacheSharing(Struct, frozen=True, array_like=True):
    """Key `shares`. What an agent shares of what it has cached with the agents of its region, and where it hears their questions. spaces:
    names such as `http.web`. Urgent."""

    address: Short
    port: Annotated[int, Meta(ge=1, le=65535)]
    spaces: Annotated[tuple[Annotated[str, Meta(max_length=160)], ...], Meta(max_length=64)] = ()


class CoordinatorEndpoint(Struct, frozen=True, array_like=True):
    """Key `chair`. Where a coordinator hears agents. leads: it is the one that decides now. Urgent."""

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
T = TypeVar(
    "T",
    Health,
    Load,
    EndpointReports,
    EndpointFact,
    RemoteEndpoints,
    RemoteRegions,
    HotKeys,
    HotObjects,
    CacheUse,
    RoundTrips,
    MemberInfo,
    RegionEndpoint,
    RegionEndpoints,
    CacheSharing,
    CoordinatorEndpoint,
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
    """The value of a fact."""
    return _encoder.encode(fact)


def decode(key: str, value: bytes) -> Fact | None:
    """The fact that a key's value states; None: a kind that we do not know. UnreadableError names the key and what is wrong."""
    kind = _KINDS.get(key.partition(":")[0])
    if kind is None:
        return None
    try:
        return msgspec.msgpack.decode(value, type=kind)
    except UNREADABLE as error:
        raise UnreadableError(f"{key}: {error}") from None


def readable(key: str, value: bytes) -> Fact | None:
    """The same, and None for what cannot be read, which was counted when it came."""
    try:
        return decode(key, value)
    except UnreadableError:
        return None
