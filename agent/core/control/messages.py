"""Messages between an agent and the coordinator, one per frame (`agent.runtime.peers.wire`).

The agent sends `Register` first. The coordinator replies `Welcome`, or `Redirect` and closes. Then, in any order:

    agent        Beat  Report  Follow  Took  Done  Leave
    coordinator  Pulse  Pace  Again  Document  Order
"""

from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct

VERSION: Final = 1
"""Of these words; a coordinator answers `Redirect` to others."""
LABEL: Final = "pilotfish-control"
"""What both ends say at the handshake that they are of (`peers.wire.Hello.cluster`)."""
MESSAGE_BYTES_MAX: Final = 4 * 1024 * 1024
"""Of one from the coordinator: a document of `DOCUMENT_BYTES_MAX` and what is around it."""
DOCUMENT_BYTES_MAX: Final = MESSAGE_BYTES_MAX - 4096
REPORT_BYTES_MAX: Final = 256 * 1024
"""Of one from an agent."""
SECTION_BYTES_MAX: Final = 64 * 1024
"""Of one section, whole. The largest is `services`, with 300 octets for a busy one."""
TOPICS_MAX: Final = 256
"""That one agent follows."""

Natural = Annotated[int, Meta(ge=0, lt=2**62)]
Name = Annotated[str, Meta(max_length=253)]
Text = Annotated[str, Meta(max_length=1024)]
Seconds = Annotated[float, Meta(ge=0.0, le=86_400.0)]
Digest = Annotated[bytes, Meta(max_length=16)]


class Subscribe(Struct, frozen=True, array_like=True, tag=1, gc=False):
    """The agent wants the topic's documents. digest: of the one that it has, empty for none; it is not sent again."""

    topic: Name
    digest: Digest = b""


class Register(Struct, frozen=True, array_like=True, tag=2, gc=False):
    """instance: of this life of the agent's process, a random number. started_at: wall clock, seconds. addresses: kind → where it listens.
    term: the highest of a leader that it has heard. lost: the coordinator that it has just lost; it is not sent back there."""

    version: Natural
    instance: Natural
    region: Name = ""
    zone: Name = ""
    build: Name = ""
    started_at: Annotated[float, Meta(ge=0.0)] = 0.0
    addresses: Annotated[dict[Name, Name], Meta(max_length=16)] = {}
    follows: Annotated[tuple[Subscribe, ...], Meta(max_length=TOPICS_MAX)] = ()
    term: Natural = 0
    lost: Name = ""


class Heartbeat(Struct, frozen=True, array_like=True, tag=3, gc=False):
    """I am here. The `HeartbeatAck` of the same number extends the agent's lease, from when it said this."""

    number: Natural


class Report(Struct, frozen=True, array_like=True, tag=4, gc=False):
    """The agent's sections, as the difference to the report before (`picture`). number: 1 for one that holds all, else one more than the
    last. changes: a `picture.Delta` as JSON, so that what the coordinator has can be told as JSON."""

    number: Annotated[int, Meta(ge=1, lt=2**62)]
    changes: bytes


class DocumentAck(Struct, frozen=True, array_like=True, tag=5, gc=False):
    """The agent has applied that version of a topic's document; or not, and why."""

    topic: Name
    version: Natural
    error: Text = ""


class CommandAck(Struct, frozen=True, array_like=True, tag=6, gc=False):
    """The order of that number is being carried out; or not, and why."""

    number: Natural
    error: Text = ""


class Leave(Struct, frozen=True, array_like=True, tag=7, gc=False):
    """The agent stops for good: nobody need wait for it."""

    reason: Text = ""


class Welcome(Struct, frozen=True, array_like=True, tag=16, gc=False):
    """Who leads, in which term. beat_s: how often to say `Heartbeat`; lease_s: how long a lease is, counted from the beat that
    was answered. counts: `Register` was such a beat."""

    coordinator: Name
    term: Natural
    beat_s: Seconds
    lease_s: Seconds
    counts: bool = False


class Redirect(Struct, frozen=True, array_like=True, tag=17, gc=False):
    """Not here. reason: not_leader, full, version, twice, stale. places: of who leads, where that is known. after_s: not before."""

    reason: Name
    places: Annotated[tuple[Name, ...], Meta(max_length=8)] = ()
    after_s: Seconds = 0.0


class HeartbeatAck(Struct, frozen=True, array_like=True, tag=18, gc=False):
    """The answer to the `Heartbeat` of that number, which extends the lease; 0: it was heard, and extends nothing now."""

    number: Natural


class ReportInterval(Struct, frozen=True, array_like=True, tag=22, gc=False):
    """So large is the fleet: report at most each report_s, and when this connection breaks, wait up to spread_s before the next."""

    report_s: Seconds
    spread_s: Seconds


class FullReportRequest(Struct, frozen=True, array_like=True, tag=19, gc=False):
    """The next report is to hold all: the one that came did not fit what was known."""


class Document(Struct, frozen=True, array_like=True, tag=20, gc=False):
    """The latest of a topic. digest: of the body, to say at the next `Register` what one has."""

    topic: Name
    version: Natural
    digest: Digest
    body: Annotated[bytes, Meta(max_length=DOCUMENT_BYTES_MAX)]


class AgentCommand(Struct, frozen=True, array_like=True, tag=21, gc=False):
    """To be done once by this life of the agent's; answered by `CommandAck`. action: drain."""

    number: Natural
    action: Name
    arguments: Annotated[dict[Name, Text], Meta(max_length=16)] = {}


FromAgent = Register | Heartbeat | Report | Subscribe | DocumentAck | CommandAck | Leave
FromCoordinator = Welcome | Redirect | HeartbeatAck | ReportInterval | FullReportRequest | Document | AgentCommand


class Unreadable(Exception):
    """Octets that are no message, or one over its bounds."""


_encoder = msgspec.msgpack.Encoder()
_of_agents = msgspec.msgpack.Decoder(FromAgent)
_of_coordinators = msgspec.msgpack.Decoder(FromCoordinator)
_UNREADABLE: Final = (msgspec.DecodeError, UnicodeDecodeError, RecursionError, MemoryError, OverflowError)

encode = _encoder.encode


def from_agent(data: bytes) -> FromAgent:
    """Raises Unreadable."""
    if len(data) > REPORT_BYTES_MAX:
        raise Unreadable(f"found {len(data)} bytes, expected at most {REPORT_BYTES_MAX}")
    try:
        message: FromAgent = _of_agents.decode(data)
    except _UNREADABLE as error:
        raise Unreadable(str(error)) from None
    return message


def from_coordinator(data: bytes) -> FromCoordinator:
    """Raises Unreadable."""
    if len(data) > MESSAGE_BYTES_MAX:
        raise Unreadable(f"found {len(data)} bytes, expected at most {MESSAGE_BYTES_MAX}")
    try:
        message: FromCoordinator = _of_coordinators.decode(data)
    except _UNREADABLE as error:
        raise Unreadable(str(error)) from None
    return message
