"""Peer cache requests and responses. A request names a space (`http.<service>` or `objects`) and a key; bodies are opaque."""

from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct

from agent.cache.peers.core.leases import BUSY, FOUND, LEASED, NOT_OWNER, OVER, PASS, WAIT

BODY_BYTES_MAX: Final = 6 * 1024 * 1024
"""Maximum body size. The enclosing message must fit in a peer record (`agent.runtime.peers.wire`)."""
KEY_BYTES_MAX: Final = 32_768
SPACE_BYTES_MAX: Final = 160

LOOKUP: Final = 0
"""Look up a key."""
FILL: Final = 1
"""Look up a key and, on a miss, acquire its lease or wait."""
OFFER: Final = 2
"""Deliver a loaded value."""
RELEASE: Final = 3
"""Release a lease without a value."""
HOTTEST: Final = 4
"""List the most requested entries. The key is the pagination cursor."""
COMPARE: Final = 5
"""Only 0.9 sends this request for a conditional write, and it is refused."""
WITNESS: Final = 6
"""Look up a key's last write. The body names the last conditional write, whose writer may not have stored it yet."""
COPY: Final = 7
"""Store a page of records. The token `DECIDED` marks those of conditional writes."""
RECORD_KINDS: Final = (COMPARE, WITNESS, COPY)
KINDS: Final = ("look", "fill", "offer", "release", "hottest", "compare", "witness", "copy")
DECIDED: Final = 1

NOTHING: Final = 0
STORED: Final = 8
INVALIDATED: Final = 9
"""The offer was rejected because its lease ended or a purge covers it."""
OUTCOMES: Final = {
    NOTHING: "nothing",
    LEASED: "leased",
    WAIT: "wait",
    PASS: "pass",
    BUSY: "busy",
    FOUND: "found",
    OVER: "over",
    NOT_OWNER: "not_mine",
    STORED: "stored",
    INVALIDATED: "void",
}

BoundedBytes = Annotated[bytes, Meta(max_length=BODY_BYTES_MAX)]
Key = Annotated[bytes, Meta(max_length=KEY_BYTES_MAX)]
Space = Annotated[str, Meta(max_length=SPACE_BYTES_MAX)]
Natural = Annotated[int, Meta(ge=0, lt=2**53)]


class PeerRequest(Struct, frozen=True, array_like=True, tag=1, gc=False):
    """A request, identified by the sender's `number`.

    `wait_ms` is how long a FILL may wait. `unshared` marks a RELEASE whose result cannot be shared. `stand_in` means that the recipient
    substitutes for an unreachable owner. `now` is the sender's wall clock in seconds.
    """

    number: Natural
    kind: Annotated[int, Meta(ge=0, le=7)]
    space: Space
    key: Key
    token: Natural = 0
    wait_ms: Annotated[int, Meta(ge=0, le=600_000)] = 0
    unshared: bool = False
    stand_in: bool = False
    now: Annotated[float, Meta(ge=0.0)] = 0.0
    body: BoundedBytes = b""


class PeerResponse(Struct, frozen=True, array_like=True, tag=2, gc=False):
    """A response. `now` is the sender's wall clock in seconds, and `held_ms` is how long it held the request.

    LEASED sets `lease_ms`, and `before` to the token of a previous holder that delivered nothing. NOT_OWNER sets the `owner` and the
    membership `view` that the sender uses. For HOTTEST, `key` is the next page's cursor.
    """

    number: Natural
    outcome: Annotated[int, Meta(ge=0, le=9)]
    body: BoundedBytes = b""
    token: Natural = 0
    lease_ms: Annotated[int, Meta(ge=0, le=600_000)] = 0
    now: Annotated[float, Meta(ge=0.0)] = 0.0
    held_ms: Natural = 0
    view: Natural = 0
    owner: Annotated[str, Meta(max_length=253)] = ""
    key: Key = b""
    before: Natural = 0


class Unreadable(Exception):
    """A peer sent a malformed message."""


_encoder: Final = msgspec.msgpack.Encoder()
_decoder: Final = msgspec.msgpack.Decoder(PeerRequest | PeerResponse)
_pages: Final = msgspec.msgpack.Decoder(list[tuple[Key, BoundedBytes]])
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


def encode_page(entries: list[tuple[bytes, bytes]]) -> bytes:
    """Encode (key, value) pairs as one body."""
    return _encoder.encode(entries)


def decode_page(body: bytes) -> list[tuple[bytes, bytes]]:
    """Raises Unreadable."""
    try:
        return _pages.decode(body)
    except _UNREADABLE as error:
        raise Unreadable(str(error)) from None
