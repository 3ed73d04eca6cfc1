"""Forwarded commands, queries and responses of the global group, sent within a region (`consensus.messages.GlobalEnvelope`) and between
regions.
"""

from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct

from agent.consensus.messages import CommandResult, ForwardedCommand, Number, Query, Reason

HOPS_MAX: Final = 4
"""Hops to the regional leader, the leading region and its leader, plus one for a recent leader change."""
Region = Annotated[str, Meta(max_length=64)]


class Commands(Struct, frozen=True, array_like=True, tag=1):
    """Forwarded commands. `hops` includes the current hop."""

    hops: Annotated[int, Meta(ge=1, le=HOPS_MAX)]
    items: tuple[ForwardedCommand, ...]


class Outcomes(Struct, frozen=True, array_like=True, tag=2):
    items: tuple[CommandResult, ...]


class RegionEnvelope(Struct, frozen=True, array_like=True, tag=3):
    """A Raft message from the region `sender`, relayed to this region's representative."""

    sender: Number
    payload: bytes


class StatusRequest(Struct, frozen=True, array_like=True, tag=4):
    """Asks the regional leader for the global status. `wanted` means that the sender is serving bounded-staleness reads."""

    ticket: Number
    wanted: bool = False


class StatusResponse(Struct, frozen=True, array_like=True, tag=5):
    """The global status. Its fields are set only if the sender represents the region (`acting`).

    `leader` is the leading region's member ID or 0, and `without_s` the time without one. The global log up to `index` includes everything
    committed `fresh_s` seconds before this response. A negative `fresh_s` means unknown.
    """

    ticket: Number
    acting: bool
    term: Number = 0
    leader: Number = 0
    without_s: float = 0.0
    commit: Number = 0
    index: Number = 0
    fresh_s: float = -1.0
    region: Region = ""
    """The leading region's name."""


class Queries(Struct, frozen=True, array_like=True, tag=6):
    items: tuple[Query, ...]


class QueryResults(Struct, frozen=True, array_like=True, tag=7):
    items: tuple[CommandResult, ...]


class AdminRequest(Struct, frozen=True, array_like=True, tag=8):
    """An admin command on `region`. `what` is add, remove or transfer."""

    hops: Annotated[int, Meta(ge=1, le=HOPS_MAX)]
    ticket: Number
    what: Reason
    region: Region = ""


class AdminResponse(Struct, frozen=True, array_like=True, tag=9):
    """The result of an admin command. `problem` is empty on success."""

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
