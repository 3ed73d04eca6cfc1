"""The payload of a log entry: timestamp, caller and command.

`time_ms` is *machine time*: its value at the leader's election plus elapsed monotonic time. It never decreases and ignores wall clock
jumps. Without a leader it stops, so no lease expires.
"""

from typing import Final

import msgspec
from msgspec import Raw, Struct

from agent.consensus.machine.commands import Count, Tick


class OpaqueEnvelope(Struct, frozen=True, array_like=True, gc=False):
    """An envelope with its command left undecoded.

    `session` and `request` are 0 unless exactly-once execution is requested. The client has received all outcomes up to request `acked`.
    """

    time_ms: Count
    session: Count
    request: Count
    acked: Count
    command: Raw


_encoder: Final = msgspec.msgpack.Encoder()
_decoder: Final = msgspec.msgpack.Decoder(OpaqueEnvelope)

UNREADABLE: Final = (msgspec.MsgspecError, ValueError, TypeError, RecursionError)
"""Exceptions that msgspec raises on malformed input. Invalid UTF-8, for example, raises UnicodeDecodeError."""

TICK: Final = _encoder.encode(Tick())
"""The encoded command that only advances time."""


def encode_command(command: Struct) -> bytes:
    """Encode a command for use in an envelope or proposal."""
    return _encoder.encode(command)


def seal(time_ms: int, session: int, request: int, acked: int, command: bytes) -> bytes:
    """Wrap an encoded command in an envelope."""
    return _encoder.encode(OpaqueEnvelope(time_ms, session, request, acked, Raw(command)))


def unseal(data: bytes) -> OpaqueEnvelope:
    """Decode an envelope without decoding its command. Raises one of `UNREADABLE`."""
    return _decoder.decode(data)
