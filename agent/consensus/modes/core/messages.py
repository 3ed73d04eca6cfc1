"""Epoch tags for protocol messages, and end-of-epoch notices.

Messages of the first, ordered epoch are untagged, so a group that never switches is wire-compatible with one without epochs.
"""

from collections.abc import Callable
from typing import Any, Final

import msgspec
from msgspec import Struct

from agent.consensus.modes.core.epoch import BYZANTINE, NAMES, REASON_CHARS_MAX, EpochState
from agent.consensus.pbft import wire as pbft
from agent.consensus.raft import messages as raft_messages
from agent.consensus.raft import wire as raft

PROOF_BYTES_MAX: Final = 256 * 1024


class EpochMessage(Struct, frozen=True, gc=False):
    """A protocol message with its epoch. `mode` identifies the protocol."""

    epoch: int
    mode: int
    message: object
    """Opaque to the epoch layer, like `io.Send.message`."""


class EpochEnded(Struct, frozen=True, array_like=True, tag=1):
    """Announces the sender's epoch, which implies that all earlier ones have ended."""

    state: EpochState


class EpochRequest(Struct, frozen=True, array_like=True, tag=2):
    """Requests an `EpochEnded`: the sender is in epoch `number` and has seen a later one."""

    number: int


Message = EpochMessage | EpochEnded | EpochRequest | raft_messages.Message
_encoder: Final = msgspec.msgpack.Encoder()
_decoder: Final = msgspec.msgpack.Decoder(EpochEnded | EpochRequest)
TAGGED: Final = b"\x01"
OTHER: Final = b"\x02"
HEAD_BYTES: Final = 8
CODECS: Final[dict[bool, tuple[Callable[[Any], bytes], Callable[[bytes], object]]]] = {
    False: (raft.encode, raft.decode),
    True: (pbft.encode, pbft.decode),
}


WireError = raft.WireError
"""Raised for a malformed message."""


def encode(message: Message) -> bytes:
    kind = type(message)
    if kind is not EpochMessage and kind is not EpochEnded and kind is not EpochRequest:
        return raft.encode(message)  # type: ignore[arg-type]
    if isinstance(message, EpochMessage):
        head = TAGGED + message.mode.to_bytes(1, "big") + message.epoch.to_bytes(6, "big")
        return head + CODECS[message.mode == BYZANTINE][0](message.message)
    return OTHER + _encoder.encode(message)


def decode(data: bytes) -> Message:
    """Raises `WireError`."""
    first = data[:1]
    if first > OTHER:
        return raft.decode(data)  # msgpack arrays start with a higher byte
    try:
        if first == TAGGED and len(data) > HEAD_BYTES:
            mode = data[1]
            if mode > BYZANTINE:
                raise WireError(f"a message of mode {mode}")
            inner = CODECS[mode == BYZANTINE][1](data[HEAD_BYTES:])
            return EpochMessage(int.from_bytes(data[2:HEAD_BYTES], "big"), mode, inner)
        if first == OTHER and len(data) <= PROOF_BYTES_MAX:
            return check(_decoder.decode(data[1:]))
        raise WireError("no message of a group with epochs")
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise WireError(str(error)) from None


def check(message: EpochEnded | EpochRequest) -> EpochEnded | EpochRequest:
    """Validate a decoded message's bounds. Raises ValueError."""
    if isinstance(message, EpochEnded):
        state = message.state
        if state.mode not in range(len(NAMES)) or state.tuning != state.tuning.bounded() or len(state.why) > REASON_CHARS_MAX:
            raise WireError("an epoch that no entry begins")
        for name in ("number", "index", "term", "at_s"):
            raft.number(getattr(state, name), name)
        raft.check_members(state.members)
    else:
        raft.number(message.number, "number")
    return message
