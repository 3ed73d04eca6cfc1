"""Messages between gateways. A new field goes last and has a default, because the last release ignores and omits it."""

from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct

from agent.cluster.network.core.paths import LinkQuality
from agent.cluster.network.core.windows import SEGMENT_BYTES, WINDOW_MAX, WINDOW_MIN
from agent.runtime.peers.wire import Frame, PeerError

PROTOCOL: Final = "network.1"


class Message(Struct, frozen=True, array_like=True, tag=True):
    pass


class Probe(Message, frozen=True):
    sent_at: float
    agent_id: str = ""


class ProbeReply(Message, frozen=True):
    sent_at: float
    links: dict[str, LinkQuality]
    """The sender's working links, by region."""
    draining: frozenset[str] = frozenset()
    """The regions whose gateway is stopping, as far as the sender knows. That includes its own."""
    exports: dict[str, str] | None = None
    """The exports that the prober may call, each with the error of its last connection, if that failed."""
    agent_id: str = ""
    """That of the probe."""


class Open(Message, frozen=True):
    export: str
    via: frozenset[str]
    redirected: bool = False
    reads_ack_via: bool = True
    """A gateway of 0.9 resets a connection instead of narrowing its relays unless this is set. The same holds in `Accept`."""


class Accept(Message, frozen=True):
    via: frozenset[str]
    """The relays that both ends allow."""
    reads_ack_via: bool = True


class Segment(Message, frozen=True):
    sequence: int
    data: Annotated[bytes, Meta(max_length=SEGMENT_BYTES)] | None
    """Empty for a half-close. None for a reset that must not overtake earlier data."""


class Ack(Message, frozen=True):
    received: int
    delivered: int
    """Segments written to the local socket. This opens the sender's window."""
    via: frozenset[str] | None = None
    """The relays that remain, if a reload has removed one."""


class Reset(Message, frozen=True):
    reason: str = ""
    is_undelivered: bool = False
    """The sender has written none of the connection's bytes to its socket, and never will."""


Body = Open | Accept | Segment | Ack | Reset


class Packet(Message, frozen=True):
    """Each end picks a random stream ID, so a delayed duplicate can never replay data into a new connection."""

    source: str
    destination: str
    source_id: int
    destination_id: int
    traffic_class: str
    body: Body
    window: Annotated[int, Meta(ge=WINDOW_MIN, le=WINDOW_MAX)] = WINDOW_MIN
    """Undelivered segments that the source accepts."""


encode: Final = msgspec.msgpack.Encoder().encode
_decoder: Final = msgspec.msgpack.Decoder(Probe | ProbeReply | Packet)


def decode(frame: Frame) -> Probe | ProbeReply | Packet:
    """Raises PeerError."""
    if frame.group != PROTOCOL:
        raise PeerError("version", f"the gateway speaks {frame.group!r}, expected {PROTOCOL!r}")
    try:
        message: Probe | ProbeReply | Packet = _decoder.decode(frame.payload)
    except (msgspec.DecodeError, ValueError, RecursionError) as error:
        raise PeerError("malformed", f"malformed gateway message: {error}") from None
    return message
