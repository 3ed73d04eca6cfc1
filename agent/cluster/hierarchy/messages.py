"""Forwarded commands, queries and responses of the global group, sent within a region (`consensus.messages.Carried`) and between
regions.
"""

from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct

from agent.cluster.consensus.messages import CommandResult, ForwardedCommand, Number, Query, Reason

HOPS_MAX: Final = 4
"""To the region's leader, to the leading region, there to its leader; and one for who has just changed."""
Region = Annotated[str, Meta(max_length=64)]


class Commands(Struct, frozen=True, array_like=True, tag=1):
    """`hops`: how many agents have handed them on, this saying included."""

    hops: Annotated[int, Meta(ge=1, le=HOPS_MAX)]
    items: tuple[ForwardedCommand, ...]


class Outcomes(Struct, frozen=True, array_like=True, tag=2):
    items: tuple[CommandResult, ...]


class RegionEnvelope(Struct, frozen=True, array_like=True, tag=3):
    """A message of the protocol from the region `sender`, for whoever acts for ours."""

    sender: Number
    payload: bytes


class StatusRequest(Struct, frozen=True, array_like=True, tag=4):
    """How does the global group stand? Of the region's leader. wanted: reads here say how old the copy may be."""

    ticket: Number
    wanted: bool = False


class StatusResponse(Struct, frozen=True, array_like=True, tag=5):
    """acting: this agent acts for the region; else nothing else is said. leader: the leading region's member id, 0 for none; leader_s: for
    how long there has been none. fresh_s: all that was committed so many seconds before this was said stands at or before `index` in the
    global log; negative: that is not known."""

    ticket: Number
    acting: bool
    term: Number = 0
    leader: Number = 0
    without_s: float = 0.0
    commit: Number = 0
    index: Number = 0
    fresh_s: float = -1.0
    region: Region = ""
    """The leading one's name."""


class Queries(Struct, frozen=True, array_like=True, tag=6):
    items: tuple[Query, ...]


class QueryResults(Struct, frozen=True, array_like=True, tag=7):
    items: tuple[CommandResult, ...]


class AdminRequest(Struct, frozen=True, array_like=True, tag=8):
    """An operator's wish. `what`: add, remove or transfer; `region`: which."""

    hops: Annotated[int, Meta(ge=1, le=HOPS_MAX)]
    ticket: Number
    what: Reason
    region: Region = ""


class AdminResponse(Struct, frozen=True, array_like=True, tag=9):
    """Done, or why not."""

    ticket: Number
    problem: Annotated[str, Meta(max_length=512)] = ""


Message = Commands | Outcomes | RegionEnvelope | StatusRequest | StatusResponse | Queries | QueryResults | AdminRequest | AdminResponse
_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Message)
UNREADABLE: Final = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)


def encode(message: Message) -> bytes:
    return _encoder.encode(message)


def decode(payload: bytes) -> Message:
    """Raises one of UNREADABLE."""
    message: Message = _decoder.decode(payload)
    return message
