"""Messages between an agent and the coordinator, one per frame (`agent.runtime.peers.wire`).

The agent sends `Register` first. The coordinator replies `Welcome`, or `Redirect` and closes. Then, in any order:

    agent        Heartbeat  Report  Subscribe  DocumentAck  CommandAck  Leave
    coordinator  HeartbeatAck  ReportInterval  FullReportRequest  Document  AgentCommand
"""

from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct

VERSION: Final = 1
"""The protocol version. A coordinator rejects other versions with `Redirect`."""
LABEL: Final = "pilotfish-control"
"""The cluster name that both sides send in the handshake (`peers.wire.Hello.cluster`)."""
MESSAGE_BYTES_MAX: Final = 4 * 1024 * 1024
"""Size limit of a coordinator message: a document of `DOCUMENT_BYTES_MAX` plus its envelope."""
DOCUMENT_BYTES_MAX: Final = MESSAGE_BYTES_MAX - 4096
REPORT_BYTES_MAX: Final = 256 * 1024
"""Size limit of an agent message."""
SECTION_BYTES_MAX: Final = 64 * 1024
"""Size limit of one full section. The largest is `services`, at 300 bytes per busy service."""
TOPICS_MAX: Final = 256
"""Maximum subscriptions per agent."""

Natural = Annotated[int, Meta(ge=0, lt=2**62)]
Name = Annotated[str, Meta(max_length=253)]
Text = Annotated[str, Meta(max_length=1024)]
Seconds = Annotated[float, Meta(ge=0.0, le=86_400.0)]
Digest = Annotated[bytes, Meta(max_length=16)]


class Subscribe(Struct, frozen=True, array_like=True, tag=1, gc=False):
    """Subscribes to a topic. `digest` identifies the agent's current document, if any, which is not sent again."""

    topic: Name
    digest: Digest = b""


class Register(Struct, frozen=True, array_like=True, tag=2, gc=False):
    """The agent's first message.

    `instance` is a random ID of this process, `started_at` is Unix time, and `addresses` holds listen addresses by kind. `term` is the
    highest leader term seen. `lost` names the coordinator just lost, so that the agent is not redirected back to it.
    """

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
    """A liveness signal. The matching `HeartbeatAck` extends the lease, counted from when this was sent."""

    number: Natural


class Report(Struct, frozen=True, array_like=True, tag=4, gc=False):
    """The agent's sections as a delta against the previous report.

    `number` is 1 for a full report and then increments. `changes` is a `report_delta.Delta` in JSON, which ensures that the coordinator can
    serve the result as JSON.
    """

    number: Annotated[int, Meta(ge=1, lt=2**62)]
    changes: bytes


class DocumentAck(Struct, frozen=True, array_like=True, tag=5, gc=False):
    """Confirms that a document version was applied, or gives the error."""

    topic: Name
    version: Natural
    error: Text = ""


class CommandAck(Struct, frozen=True, array_like=True, tag=6, gc=False):
    """Confirms that a command has started, or gives the error."""

    number: Natural
    error: Text = ""


class Leave(Struct, frozen=True, array_like=True, tag=7, gc=False):
    """The agent is stopping permanently, so the coordinator need not wait for it."""

    reason: Text = ""


class Welcome(Struct, frozen=True, array_like=True, tag=16, gc=False):
    """Accepts a registration.

    `beat_s` is the heartbeat interval, and `lease_s` the lease length from an acknowledged heartbeat. `counts` is whether `Register` counts
    as one.
    """

    coordinator: Name
    term: Natural
    beat_s: Seconds
    lease_s: Seconds
    counts: bool = False


class Redirect(Struct, frozen=True, array_like=True, tag=17, gc=False):
    """Rejects a registration.

    `reason` is not_leader, full, version, twice or stale, or a sentence for the operator if the agent's release is too old. `places` holds
    the leader's addresses if known, and `after_s` is the minimum retry delay.
    """

    reason: Name
    places: Annotated[tuple[Name, ...], Meta(max_length=8)] = ()
    after_s: Seconds = 0.0


class HeartbeatAck(Struct, frozen=True, array_like=True, tag=18, gc=False):
    """Acknowledges a heartbeat and extends the lease. Number 0 acknowledges without extending it."""

    number: Natural


class ReportInterval(Struct, frozen=True, array_like=True, tag=22, gc=False):
    """Pacing for the fleet's size: report at most every `report_s`, and wait up to `spread_s` before reconnecting."""

    report_s: Seconds
    spread_s: Seconds


class FullReportRequest(Struct, frozen=True, array_like=True, tag=19, gc=False):
    """Requests a full report, because the last delta could not be applied."""


class Document(Struct, frozen=True, array_like=True, tag=20, gc=False):
    """A topic's latest document. The agent sends the body's `digest` back in its next `Register`."""

    topic: Name
    version: Natural
    digest: Digest
    body: Annotated[bytes, Meta(max_length=DOCUMENT_BYTES_MAX)]


class AgentCommand(Struct, frozen=True, array_like=True, tag=21, gc=False):
    """A command, such as drain, for the agent's current process to run once. The reply is `CommandAck`."""

    number: Natural
    action: Name
    arguments: Annotated[dict[Name, Text], Meta(max_length=16)] = {}


FromAgent = Register | Heartbeat | Report | Subscribe | DocumentAck | CommandAck | Leave
FromCoordinator = Welcome | Redirect | HeartbeatAck | ReportInterval | FullReportRequest | Document | AgentCommand


class Unreadable(Exception):
    """A message is malformed or exceeds its limits."""


_encoder = msgspec.msgpack.Encoder()
_agent_decoder: msgspec.msgpack.Decoder[FromAgent] = msgspec.msgpack.Decoder(FromAgent)
_coordinator_decoder: msgspec.msgpack.Decoder[FromCoordinator] = msgspec.msgpack.Decoder(FromCoordinator)
_UNREADABLE: Final = (msgspec.DecodeError, UnicodeDecodeError, RecursionError, MemoryError, OverflowError)

encode = _encoder.encode


def from_agent(data: bytes) -> FromAgent:
    """Raises Unreadable."""
    return _decode(_agent_decoder, data, REPORT_BYTES_MAX)


def from_coordinator(data: bytes) -> FromCoordinator:
    """Raises Unreadable."""
    return _decode(_coordinator_decoder, data, MESSAGE_BYTES_MAX)


def _decode[T](decoder: msgspec.msgpack.Decoder[T], data: bytes, bytes_max: int) -> T:
    if len(data) > bytes_max:
        raise Unreadable(f"found {len(data)} bytes, expected at most {bytes_max}")
    try:
        return decoder.decode(data)
    except _UNREADABLE as error:
        raise Unreadable(str(error)) from None
