"""Gossip messages, encoded as msgpack arrays of a numeric tag followed by the fields.

Extra fields from newer agents are skipped and missing fields take defaults. An unknown tag raises `UnreadableError`; the host counts
and drops the message.
"""

from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct

PACKET_BYTES: Final = 1200
"""Payload budget in a 1,400-byte datagram, after framing, encryption and piggybacked membership updates."""
BROADCAST_BYTES: Final = 640
"""Payload budget of a broadcast, which must fit half a membership packet including framing."""


NUMBER_MAX: Final = 2**53
"""Limit on generations, versions and sequence numbers. No real counter reaches it, and one that did could not increase."""
Number = Annotated[int, Meta(ge=0, le=NUMBER_MAX)]
Name = Annotated[str, Meta(max_length=255)]


UNREADABLE: Final = (msgspec.MsgspecError, UnicodeDecodeError, RecursionError)
"""Exceptions that msgspec raises on malformed input. Invalid UTF-8 raises Python's own UnicodeDecodeError."""


class UnreadableError(ValueError):
    """The payload is malformed or from a newer protocol."""


class Position(Struct, frozen=True, array_like=True, gc=False):
    """How much the sender has of one node's state: all versions up to `floor`; tombstones up to `collected` may be gone."""

    node: Name
    generation: Number
    floor: Number
    collected: Number = 0


class Item(Struct, frozen=True, array_like=True, gc=False):
    """One version of a key. A `value` of None is a tombstone."""

    key: str
    version: Number
    value: bytes | None


class NodeDelta(Struct, frozen=True, array_like=True):
    """A node's keys whose newest version at the sender is in (`after`, `upto`].

    The sender has dropped tombstones up to `collected`. `have` is its own floor, which shows when a refill is complete.
    """

    node: Name
    generation: Number
    collected: Number
    after: Number
    upto: Number
    have: Number
    items: tuple[Item, ...] = ()


class Digest(Struct, frozen=True, array_like=True, tag=1):
    """The sender's positions, for which the receiver returns deltas.

    `answer` counts the remaining replies. 2 asks for the positions that the receiver lacks, plus its unlisted recent changes. 1 asks only
    for those it lacks. 0 ends the exchange.
    """

    sender: Name
    answer: int
    positions: tuple[Position, ...] = ()


class Delta(Struct, frozen=True, array_like=True, tag=2):
    """State that the receiver lacks. A `rumour` is urgent, and the receiver forwards whatever was new to it."""

    nodes: tuple[NodeDelta, ...]
    rumour: bool = False


class Stream(Struct, frozen=True, array_like=True, gc=False):
    """One generation of an invalidation origin, and its highest sequence number known to the sender."""

    origin: Name
    generation: Number
    sequence: Number


class Invalidation(Struct, frozen=True, array_like=True):
    """An invalidation, which purges matching entries or, if `soft`, forces their revalidation.

    Kinds and their fields: `url` (host, value = target), `prefix` (host, value), `host` (host), `tag` (value), `service` (value), `object`
    and `objects` (host = namespace, value), `all` and `fence` (none). `ack` requests acknowledgements. `after` is the caller's causal
    context, and a member that lacks it acknowledges as early.
    """

    origin: Name
    generation: Number
    sequence: Number
    kind: str
    soft: bool = False
    host: bytes = b""
    value: bytes = b""
    ack: bool = False
    after: tuple[Stream, ...] = ()


class Invalidations(Struct, frozen=True, array_like=True, tag=3):
    """A batch of invalidations. If `rumour`, receivers forward those that they see for the first time."""

    items: tuple[Invalidation, ...]
    rumour: bool = False


class Acknowledge(Struct, frozen=True, array_like=True, tag=4):
    """Tells the origin that `sender` applied these invalidations. `early` lists those whose `after` context it still lacks."""

    sender: Name
    origin: Name
    generation: Number
    sequences: tuple[Number, ...]
    early: tuple[Number, ...] = ()


class RepairRequest(Struct, frozen=True, array_like=True, tag=5):
    """A repair request for sequence numbers of a stream."""

    sender: Name
    origin: Name
    generation: Number
    sequences: tuple[Number, ...]


class RepairUnavailable(Struct, frozen=True, array_like=True, tag=6):
    """The sender does not have the requested invalidations.

    `final` means that it is their origin, so further requests are pointless. A non-empty `hosts` limits what they could have affected.
    """

    origin: Name
    generation: Number
    sequences: tuple[Number, ...]
    final: bool = False
    hosts: Annotated[tuple[bytes, ...], Meta(max_length=16)] = ()


class Streams(Struct, frozen=True, array_like=True, tag=7):
    """The sender's stream positions. `answer` requests the positions on which the receiver is ahead."""

    sender: Name
    streams: tuple[Stream, ...]
    answer: bool = False


class Exchange(Struct, frozen=True, array_like=True, tag=8):
    """Deltas and digests combined, for the user part of a push/pull or for a stream."""

    deltas: tuple[NodeDelta, ...] = ()
    digest: tuple[Position, ...] = ()
    streams: tuple[Stream, ...] = ()
    sender: Name = ""


Message = Digest | Delta | Invalidations | Acknowledge | RepairRequest | RepairUnavailable | Streams | Exchange

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[Message] = msgspec.msgpack.Decoder(Message)


def encode(message: Message) -> bytes:
    return _encoder.encode(message)


def decode(payload: bytes) -> Message:
    """Decode a payload. Raises UnreadableError."""
    try:
        return _decoder.decode(payload)
    except UNREADABLE as error:
        raise UnreadableError(str(error)) from None


def item_bytes(item: Item) -> int:
    """Return an upper bound on an item's encoded size."""
    return 17 + len(item.key.encode()) + (len(item.value) if item.value is not None else 0)
