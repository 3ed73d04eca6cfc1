"""Messages outside the consensus protocol itself: forwarded commands, queries and their responses.

Everything for one peer in one event loop iteration forms one message.
"""

from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct

Number = Annotated[int, Meta(ge=0, le=2**63 - 1)]
Reason = Annotated[str, Meta(max_length=64)]


class ForwardedCommand(Struct, frozen=True, array_like=True, gc=False):
    """A forwarded command. The sender chooses `ticket`, which the result echoes."""

    ticket: Number
    session: Number
    request: Number
    acked: Number
    command: bytes


class CommandResult(Struct, frozen=True, array_like=True, gc=False):
    """An `outcome`, or else a `reason` from `io.REFUSALS` or `unknown`. `leader` is the leader's name, if known."""

    ticket: Number
    reason: Reason = ""
    outcome: bytes = b""
    leader: Annotated[str, Meta(max_length=253)] = ""


class Query(Struct, frozen=True, array_like=True, gc=False):
    """A state machine query, encoded by `state`. `lease` is as in `io.Read`. An empty `question` cancels the ticket's query.

    With `max_staleness_s`, the read is stale.
    """

    ticket: Number
    lease: bool
    question: bytes
    max_staleness_s: float | None = None
    timeout_s: float = 0.0


PROBE_TICKET: Final = 0
PROBE: Final = Query(PROBE_TICKET, lease=True, question=b"")
"""Asks a replica who leads. The result's `outcome` is the name of the sender's stream."""


class Commands(Struct, frozen=True, array_like=True, tag=1):
    items: tuple[ForwardedCommand, ...]


class Outcomes(Struct, frozen=True, array_like=True, tag=2):
    items: tuple[CommandResult, ...]


class Queries(Struct, frozen=True, array_like=True, tag=3):
    items: tuple[Query, ...]


class QueryResults(Struct, frozen=True, array_like=True, tag=4):
    items: tuple[CommandResult, ...]


class AdminRequest(Struct, frozen=True, array_like=True, tag=5):
    """An admin command for the leader. `what` is one of:

    - `add`, `remove`, `transfer`: act on the agent `name`.
    - `mode`: switch to mode `name`. `pinned` overrides the configuration and the rules.
    - `rules`: return the mode recommendation and its measurements.
    """

    ticket: Number
    what: Reason
    name: Annotated[str, Meta(max_length=253)] = ""
    pinned: bool = False


class AdminResponse(Struct, frozen=True, array_like=True, tag=6):
    """The result of an admin command. `problem` is empty on success, and `detail` is the JSON response."""

    ticket: Number
    problem: Annotated[str, Meta(max_length=512)] = ""
    detail: Annotated[bytes, Meta(max_length=8192)] = b""


class GlobalEnvelope(Struct, frozen=True, array_like=True, tag=16):
    """Wraps a global group message from `consensus.hierarchy.messages`."""

    payload: bytes


class Consent(Struct, frozen=True, array_like=True, tag=7):
    """A Byzantine epoch voter's signed consent to start epoch `number` in `mode`."""

    member: Number
    number: Number
    mode: Annotated[int, Meta(ge=0, le=2)]
    pinned: bool
    sig: Annotated[bytes, Meta(max_length=64)]


class Window(Struct, frozen=True, array_like=True, tag=8):
    """A member's counts since its last report: commands, conflicting commands, messages sent and lost, and invalid messages."""

    commands: Number = 0
    conflicts: Number = 0
    sent: Number = 0
    lost: Number = 0
    wrong: Number = 0


Message = GlobalEnvelope | Commands | Outcomes | Queries | QueryResults | AdminRequest | AdminResponse | Consent | Window
_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Message)
UNREADABLE: Final = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)


def encode(message: Message) -> bytes:
    return _encoder.encode(message)


def decode(payload: bytes) -> Message:
    """Raises one of UNREADABLE."""
    message: Message = _decoder.decode(payload)
    return message
