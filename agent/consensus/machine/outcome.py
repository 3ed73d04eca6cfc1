"""The result of applying a command."""

from typing import Final

import msgspec
from msgspec import Struct


class Outcome(Struct, frozen=True, array_like=True, gc=False):
    """A command's result.

    - `error`: empty, or one of `ERRORS`.
    - `revision`: the store's revision after the command. 0 on the fast path, which responds before the log position is known.
    - `value`: a msgpack-serializable result (see `commands.py`).
    - `replayed`: whether this is the stored outcome of an earlier execution.
    """

    error: str = ""
    revision: int = 0
    value: object = None
    replayed: bool = False


ERRORS: Final = frozenset(
    (
        "malformed",
        "not_found",
        "compare_failed",
        "too_large",
        "full",
        "lease_not_found",
        "session_not_found",
        "request_too_old",
        "idempotency_mismatch",
        "locked",
        "not_owner",
        "conflict",
        "invalid",
    )
)
"""Error codes. The less obvious ones:

- `malformed`: the bytes are not a command.
- `full`: a limit was reached, and `value` names it.
- `locked`: another owner holds the lock, and `value` identifies it.
- `invalid`: a field is invalid, and `value` says which.
- `request_too_old`: the outcome is no longer stored, and it is unknown whether the request ran.
"""

_encoder: Final = msgspec.msgpack.Encoder()
_decoder: Final = msgspec.msgpack.Decoder(Outcome)


def encode_outcome(outcome: Outcome) -> bytes:
    return _encoder.encode(outcome)


def decode_outcome(data: bytes) -> Outcome:
    """Raises msgspec.MsgspecError."""
    return _decoder.decode(data)
