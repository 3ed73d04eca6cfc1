"""Messages outside the consensus protocol itself: forwarded commands, queries and their responses.

Everything for one peer in one event loop iteration forms one message.
"""

from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct

Number = Annotated[int, Meta(ge=0, le=2**63 - 1)]
Reason = Annotated[str, Meta(max_length=64)]


class ForwardedCommand(Struct, frozen=True, array_like=True, gc=False):
    """A command. `ticket`: the asker's own, comes back in the answer."""

    ticket: Number
    session: Number
    request: Number
    acked: Number
    command: bytes


class CommandResult(Struct, frozen=True, array_like=True, gc=False):
    """`reason` empty: `outcome` came of it. Else a word of `io.REFUSALS`, or `unknown`; `leader`: the name of who leads, if known."""

    ticket: Number
    reason: Reason = ""
    outcome: bytes = b""
    leader: Annotated[str, Meta(max_length=253)] = ""


class Query(Struct, frozen=True, array_like=True, gc=False):
    """A read of the state machine, as octets that `agent.state` knows. `lease`: as `io.Read`."""

    ticket: Number
    lease: bool
    question: bytes


class Commands(Struct, frozen=True, array_like=True, tag=1):
    items: tuple[ForwardedCommand, ...]


class Outcomes(Struct, frozen=True, array_like=True, tag=2):
    items: tuple[CommandResult, ...]


class Questions(Struct, frozen=True, array_like=True, tag=3):
    items: tuple[Query, ...]


class Answers(Struct, frozen=True, array_like=True, tag=4):
    items: tuple[CommandResult, ...]


class Order(Struct, frozen=True, array_like=True, tag=5):
    """An operator's wish, for the leader. `what`: add, remove or transfer, and `name` an agent's; mode, and `name` that mode's, `pinned`:
    whatever the configuration or the rules want; or rules: what they want, and by which figures."""

    ticket: Number
    what: Reason
    name: Annotated[str, Meta(max_length=253)] = ""
    pinned: bool = False


class Ordered(Struct, frozen=True, array_like=True, tag=6):
    """Done, or why not. `detail`: what was asked for, as JSON."""

    ticket: Number
    problem: Annotated[str, Meta(max_length=512)] = ""
    detail: Annotated[bytes, Meta(max_length=8192)] = b""


class GlobalEnvelope(Struct, frozen=True, array_like=True, tag=16):
    """A word about the global group, as `cluster.hierarchy.messages` has it."""

    payload: bytes


class Consent(Struct, frozen=True, array_like=True, tag=7):
    """A voter of a Byzantine epoch wants the next one, of this number, to be of this mode; signed by its key."""

    member: Number
    number: Number
    mode: Annotated[int, Meta(ge=0, le=2)]
    pinned: bool
    sig: Annotated[bytes, Meta(max_length=64)]


class Window(Struct, frozen=True, array_like=True, tag=8):
    """What a member has measured since it said so last: commands and those that touched what another under way touched; messages sent to
    members and those of them that were lost; messages that no correct member makes."""

    commands: Number = 0
    conflicts: Number = 0
    sent: Number = 0
    lost: Number = 0
    wrong: Number = 0


Message = GlobalEnvelope | Commands | Outcomes | Questions | Answers | Order | Ordered | Consent | Window
_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Message)
UNREADABLE: Final = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)


def encode(message: Message) -> bytes:
    return _encoder.encode(message)


def decode(payload: bytes) -> Message:
    """Raises one of UNREADABLE."""
    message: Message = _decoder.decode(payload)
    return message
