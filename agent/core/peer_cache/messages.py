"""Peer cache requests and responses. A request names a space (`http.<service>` or `objects`) and a key; bodies are opaque."""

from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct

from agent.core.peer_cache.leases import BUSY, FOUND, LEASED, NOT_MINE, OVER, PASS, WAIT

BODY_BYTES_MAX: Final = 6 * 1024 * 1024
"""Of one thing: what holds it must fit a record between peers (agent.runtime.peers.wire)."""
KEY_BYTES_MAX: Final = 32_768
SPACE_BYTES_MAX: Final = 160

LOOK: Final = 0
"""Have you got it?"""
FILL: Final = 1
"""Have you got it, or may I load it, or who does?"""
OFFER: Final = 2
"""Here it is: I have loaded it."""
RELEASE: Final = 3
"""I was to load it, and there is nothing to hand over."""
HOTTEST: Final = 4
"""What is asked for most at yours? The key says where to go on."""
KINDS: Final = ("look", "fill", "offer", "release", "hottest")

NOTHING: Final = 0
STORED: Final = 8
VOID: Final = 9
"""What was offered is not taken: its lease is over, or a purge means it."""
OUTCOMES: Final = {
    NOTHING: "nothing",
    LEASED: "leased",
    WAIT: "wait",
    PASS: "pass",
    BUSY: "busy",
    FOUND: "found",
    OVER: "over",
    NOT_MINE: "not_mine",
    STORED: "stored",
    VOID: "void",
}

Octets = Annotated[bytes, Meta(max_length=BODY_BYTES_MAX)]
Key = Annotated[bytes, Meta(max_length=KEY_BYTES_MAX)]
Space = Annotated[str, Meta(max_length=SPACE_BYTES_MAX)]
Natural = Annotated[int, Meta(ge=0, lt=2**53)]


class PeerRequest(Struct, frozen=True, array_like=True, tag=1, gc=False):
    """number: of the question, its asker's own. wait_ms: how long it may be held (FILL). unshared: of a RELEASE, that what came is for the
    loader alone. stand_in: the key's home cannot be reached, so you are asked in its place. now: the sender's wall clock, seconds."""

    number: Natural
    kind: Annotated[int, Meta(ge=0, le=4)]
    space: Space
    key: Key
    token: Natural = 0
    wait_ms: Annotated[int, Meta(ge=0, le=600_000)] = 0
    unshared: bool = False
    stand_in: bool = False
    now: Annotated[float, Meta(ge=0.0)] = 0.0
    body: Octets = b""


class PeerResponse(Struct, frozen=True, array_like=True, tag=2, gc=False):
    """now: the sender's wall clock (seconds) as it answered; held_ms: how long it had the question. lease_ms: with LEASED. view, owner:
    with NOT_MINE, whom the sender takes for the key's home, among which members. key: where the next page of HOTTEST begins. before:
    with LEASED, the token of whoever had it before and brought nothing."""

    number: Natural
    outcome: Annotated[int, Meta(ge=0, le=9)]
    body: Octets = b""
    token: Natural = 0
    lease_ms: Annotated[int, Meta(ge=0, le=600_000)] = 0
    now: Annotated[float, Meta(ge=0.0)] = 0.0
    held_ms: Natural = 0
    view: Natural = 0
    owner: Annotated[str, Meta(max_length=253)] = ""
    key: Key = b""
    before: Natural = 0


class Unreadable(Exception):
    """What a peer sent is no message."""


_encoder: Final = msgspec.msgpack.Encoder()
_decoder: Final = msgspec.msgpack.Decoder(PeerRequest | PeerResponse)
_pages: Final = msgspec.msgpack.Decoder(list[tuple[Key, Octets]])
_UNREADABLE: Final = (msgspec.DecodeError, UnicodeDecodeError, RecursionError, MemoryError)


def encode(message: PeerRequest | PeerResponse) -> bytes:
    return _encoder.encode(message)


def decode(payload: bytes) -> PeerRequest | PeerResponse:
    """Raises Unreadable."""
    try:
        message: PeerRequest | PeerResponse = _decoder.decode(payload)
    except _UNREADABLE as error:
        raise Unreadable(str(error)) from None
    return message


def encode_page(things: list[tuple[bytes, bytes]]) -> bytes:
    """Keys and what is under them, as one body."""
    return _encoder.encode(things)


def decode_page(body: bytes) -> list[tuple[bytes, bytes]]:
    """Raises Unreadable."""
    try:
        return _pages.decode(body)
    except _UNREADABLE as error:
        raise Unreadable(str(error)) from None
