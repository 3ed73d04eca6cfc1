"""Messages between gateways."""

from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct

from agent.core.network.paths import LinkQuality
from agent.core.network.windows import SEGMENT_BYTES, WINDOW_MAX, WINDOW_MIN
from agent.runtime.peers.wire import Frame, PeerError

PROTOCOL: Final = "network.1"


class Message(Struct, frozen=True, array_like=True, tag=True):
    pass


class Probe(Message, frozen=True):
    sent_at: float


class ProbeReply(Message, frozen=True):
    sent_at: float
    links: dict[str, LinkQuality]
    """The sender's working links, by region."""


class Open(Message, frozen=True):
    export: str
    via: frozenset[str]
    redirected: bool = False


class Accept(Message, frozen=True):
    via: frozenset[str]
    """The relays that both ends allow."""


class Segment(Message, frozen=True):
    sequence: int
    data: Annotated[bytes, Meta(max_length=SEGMENT_BYTES)] | None
    """Empty for a half-close. None for a reset that must not overtake earlier data."""


class Ack(Message, frozen=True):
    received: int
    delivered: int
    """Segments written to the local socket. This opens the sender's window."""


class Reset(Message, frozen=True):
    reason: str = ""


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
