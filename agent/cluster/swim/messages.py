"""SWIM messages with hashicorp/memberlist's fields, so the two can share a cluster.

Addresses are 4 or 16 bytes, with a separate port. The codec adds and strips the marker on our user data (`User`, `PushPull.user`).
"""

from typing import Final

from msgspec import Struct

Versions = tuple[int, int, int, int, int, int]
"""Minimum, maximum and current version of the protocol, then of the delegate (the application above memberlist)."""

VERSIONS: Final[Versions] = (1, 5, 2, 2, 5, 5)
"""The versions of memberlist 0.5, with Serf 0.9 as delegate. A member is rejected if its ranges exclude the others' versions."""

ALIVE: Final = 0
SUSPECT: Final = 1
DEAD: Final = 2
LEFT: Final = 3
STATE_NAMES: Final = ("alive", "suspect", "dead", "left")


class Ping(Struct, frozen=True, gc=False):
    """A direct probe. `node` names the target, so that a process that took over its address does not respond for it."""

    seq: int
    node: str
    source_address: bytes = b""
    source_port: int = 0
    source_node: str = ""


class IndirectPing(Struct, frozen=True, gc=False):
    """Asks the receiver to ping `node` on the sender's behalf. `nack` requests a `Nack` on timeout."""

    seq: int
    target: bytes
    port: int
    node: str
    nack: bool = False
    source_address: bytes = b""
    source_port: int = 0
    source_node: str = ""


class Ack(Struct, frozen=True, gc=False):
    """The response to a ping."""

    seq: int
    payload: bytes = b""


class Nack(Struct, frozen=True, gc=False):
    """Reports that the relay is alive but the target of its indirect ping did not respond."""

    seq: int


class Suspect(Struct, frozen=True, gc=False):
    """`source` suspects that this incarnation of `node` has failed."""

    incarnation: int
    node: str
    source: str


class Alive(Struct, frozen=True, gc=False):
    """`node` is alive at this address, as of its incarnation."""

    incarnation: int
    node: str
    address: bytes
    port: int
    meta: bytes = b""
    versions: Versions = VERSIONS


class Dead(Struct, frozen=True, gc=False):
    """`source` declares this incarnation of `node` dead. `source == node` means a graceful leave."""

    incarnation: int
    node: str
    source: str


class NodeState(Struct, frozen=True, gc=False):
    """One member as its sender knows it."""

    name: str
    address: bytes
    port: int
    incarnation: int
    state: int
    meta: bytes = b""
    versions: Versions = VERSIONS


class PushPull(Struct, frozen=True):
    """The sender's full state, sent over a stream. `join` marks a join request, and `user` is the application state."""

    nodes: tuple[NodeState, ...]
    join: bool = False
    user: bytes = b""


class User(Struct, frozen=True, gc=False):
    """An application message."""

    payload: bytes


class Foreign(Struct, frozen=True, gc=False):
    """An unmodified user message of another program, such as Serf. It is not delivered to the application."""

    payload: bytes


class Error(Struct, frozen=True, gc=False):
    """Why a stream's request was refused."""

    text: str


Message = Ping | IndirectPing | Ack | Nack | Suspect | Alive | Dead | PushPull | User | Foreign | Error
