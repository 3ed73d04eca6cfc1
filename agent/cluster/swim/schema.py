"""The field names, types and bounds of memberlist messages.

A body is an old-format msgpack map, which does not distinguish text from bytes (go-msgpack's raw). Unknown fields are ignored, as in
Go. Missing, mistyped or out-of-range fields are errors.
"""

from collections.abc import Callable
from functools import lru_cache
from sys import intern
from typing import Any, Final

import msgpack

from agent.cluster.swim.errors import WireError
from agent.cluster.swim.messages import (
    LEFT,
    Ack,
    Alive,
    Dead,
    Error,
    IndirectPing,
    Message,
    Nack,
    NodeState,
    Ping,
    Suspect,
    Versions,
)

NAME_BYTES_MAX: Final = 255
META_BYTES_MAX: Final = 512
"""memberlist's MetaMaxSize."""
ACK_PAYLOAD_BYTES_MAX: Final = 1024
"""Serf puts its network coordinates there, about 150 bytes."""
ERROR_BYTES_MAX: Final = 1024
FIELDS_MAX: Final = 32
ITEMS_MAX: Final = 64
U32: Final = 0xFFFF_FFFF
U16: Final = 0xFFFF
MAPPED: Final = b"\0" * 10 + b"\xff\xff"

Body = dict[bytes, Any]

_packer = msgpack.Packer(use_bin_type=False, autoreset=True)
LIMITS: Final[dict[str, Any]] = {
    "raw": True,
    "strict_map_key": True,
    "max_map_len": FIELDS_MAX,
    "max_array_len": ITEMS_MAX,
    "max_ext_len": 0,
}
UNPACK_ERRORS: Final = (ValueError, msgpack.UnpackException)
"""Exceptions that msgpack raises on malformed input or input over `LIMITS`."""


def pack_body(fields: dict[str, Any]) -> bytes:
    """Encode a msgpack map with its keys in the given order. go-msgpack sorts them alphabetically."""
    packed: bytes = _packer.pack(fields)
    return packed


def unpack_body(data: bytes) -> Body:
    """Decode exactly one msgpack map, with no trailing data."""
    try:
        body = msgpack.unpackb(data, **LIMITS)
    except UNPACK_ERRORS as error:
        raise WireError("malformed", f"not msgpack: {error or type(error).__name__}") from None
    return checked_body(body)


def checked_body(body: Any) -> Body:
    if type(body) is not dict:
        raise WireError("malformed", f"a map expected, not {type(body).__name__}")
    return body


def natural(body: Body, key: bytes, limit: int, default: int | None = None) -> int:
    """Read an integer field from 0 to `limit`."""
    value = body.get(key, default)
    if type(value) is not int or not 0 <= value <= limit:
        raise WireError("out_of_bounds", f"{key.decode()} is not a number of at most {limit}")
    return value


def flag(body: Body, key: bytes) -> bool:
    value = body.get(key, False)
    if type(value) is not bool:
        raise WireError("out_of_bounds", f"{key.decode()} is not a boolean")
    return value


def read_bytes(body: Body, key: bytes, limit: int) -> bytes:
    """Read a field of at most `limit` bytes. As in Go, a nil or missing field is empty."""
    value = body.get(key)
    if value is None:
        return b""
    if type(value) is not bytes or len(value) > limit:
        raise WireError("out_of_bounds", f"{key.decode()} is not at most {limit} bytes")
    return value


def name(body: Body, key: bytes, required: bool = True) -> str:
    """A member's name: UTF-8 without control characters."""
    value = read_bytes(body, key, NAME_BYTES_MAX)
    try:
        text = value.decode()
    except UnicodeDecodeError:
        text = "\0"
    if not text.isprintable() or (required and not text):
        raise WireError("out_of_bounds", f"{key.decode()} is not a name")
    return intern(text)


def address(body: Body, key: bytes, required: bool = True) -> bytes:
    """Read a 4- or 16-byte address. Go may send IPv4-mapped addresses, which are reduced to 4 bytes so that they compare equal."""
    value = read_bytes(body, key, 16)
    if len(value) == 16:
        return value[12:] if value.startswith(MAPPED) else value
    if len(value) != 4 and (value or required):
        raise WireError("out_of_bounds", f"{key.decode()} is not an address")
    return value


def versions(body: Body) -> Versions:
    value = read_bytes(body, b"Vsn", 6)
    if len(value) != 6:
        raise WireError("out_of_bounds", "Vsn is not 6 versions")
    return _versions(value)


@lru_cache(maxsize=64)
def _versions(value: bytes) -> Versions:
    """Intern version tuples, which all members of a release share."""
    return (value[0], value[1], value[2], value[3], value[4], value[5])


@lru_cache(maxsize=256)
def shared(meta: bytes) -> bytes:
    """Intern metadata, which many members share, such as those in one zone."""
    return meta


def port(body: Body) -> int:
    value = natural(body, b"Port", U16)
    if not value:
        raise WireError("out_of_bounds", "Port is 0")
    return value


def ping_of(body: Body) -> Ping:
    return Ping(
        natural(body, b"SeqNo", U32),
        name(body, b"Node", required=False),
        address(body, b"SourceAddr", required=False),
        natural(body, b"SourcePort", U16, 0),
        name(body, b"SourceNode", required=False),
    )


def indirect_ping_of(body: Body) -> IndirectPing:
    return IndirectPing(
        natural(body, b"SeqNo", U32),
        address(body, b"Target"),
        port(body),
        name(body, b"Node", required=False),
        flag(body, b"Nack"),
        address(body, b"SourceAddr", required=False),
        natural(body, b"SourcePort", U16, 0),
        name(body, b"SourceNode", required=False),
    )


def ack_of(body: Body) -> Ack:
    return Ack(natural(body, b"SeqNo", U32), read_bytes(body, b"Payload", ACK_PAYLOAD_BYTES_MAX))


def nack_of(body: Body) -> Nack:
    return Nack(natural(body, b"SeqNo", U32))


def suspect_of(body: Body) -> Suspect:
    return Suspect(natural(body, b"Incarnation", U32), name(body, b"Node"), name(body, b"From", required=False))


def dead_of(body: Body) -> Dead:
    return Dead(natural(body, b"Incarnation", U32), name(body, b"Node"), name(body, b"From", required=False))


def alive_of(body: Body) -> Alive:
    return Alive(
        natural(body, b"Incarnation", U32),
        name(body, b"Node"),
        address(body, b"Addr"),
        port(body),
        shared(read_bytes(body, b"Meta", META_BYTES_MAX)),
        versions(body),
    )


def node_state_of(body: Body) -> NodeState:
    return NodeState(
        name(body, b"Name"),
        address(body, b"Addr"),
        port(body),
        natural(body, b"Incarnation", U32),
        natural(body, b"State", LEFT),
        shared(read_bytes(body, b"Meta", META_BYTES_MAX)),
        versions(body),
    )


def error_of(body: Body) -> Error:
    return Error(read_bytes(body, b"Error", ERROR_BYTES_MAX).decode(errors="replace"))


def source_fields(message: Ping | IndirectPing) -> dict[str, Any]:
    """Return the source fields, omitting empty ones like Go's omitempty."""
    fields: dict[str, Any] = {}
    if message.source_address:
        fields["SourceAddr"] = message.source_address
    if message.source_node:
        fields["SourceNode"] = message.source_node
    if message.source_port:
        fields["SourcePort"] = message.source_port
    return fields


def pack_ping(m: Ping) -> bytes:
    return pack_body({"Node": m.node, "SeqNo": m.seq, **source_fields(m)})


def pack_indirect_ping(m: IndirectPing) -> bytes:
    source = source_fields(m)
    return pack_body({"Nack": m.nack, "Node": m.node, "Port": m.port, "SeqNo": m.seq, **source, "Target": m.target})


def pack_ack(m: Ack) -> bytes:
    return pack_body({"Payload": m.payload or None, "SeqNo": m.seq})


def pack_nack(m: Nack) -> bytes:
    return pack_body({"SeqNo": m.seq})


def pack_accusation(m: Suspect | Dead) -> bytes:
    return pack_body({"From": m.source, "Incarnation": m.incarnation, "Node": m.node})


def pack_alive(m: Alive) -> bytes:
    fields = {"Addr": m.address, "Incarnation": m.incarnation, "Meta": m.meta or None, "Node": m.node, "Port": m.port}
    return pack_body({**fields, "Vsn": bytes(m.versions)})


def pack_node_state(m: NodeState) -> bytes:
    fields = {"Addr": m.address, "Incarnation": m.incarnation, "Meta": m.meta or None, "Name": m.name, "Port": m.port}
    return pack_body({**fields, "State": m.state, "Vsn": bytes(m.versions)})


def pack_error(m: Error) -> bytes:
    return pack_body({"Error": m.text})


PING: Final = 0
INDIRECT_PING: Final = 1
ACK: Final = 2
SUSPECT: Final = 3
ALIVE: Final = 4
DEAD: Final = 5
PUSH_PULL: Final = 6
COMPOUND: Final = 7
USER: Final = 8
COMPRESSED: Final = 9
ENCRYPTED: Final = 10
NACK: Final = 11
CRC: Final = 12
ERROR: Final = 13
LABEL: Final = 244

READERS: Final[dict[int, Callable[[Body], Message]]] = {
    PING: ping_of,
    INDIRECT_PING: indirect_ping_of,
    ACK: ack_of,
    SUSPECT: suspect_of,
    ALIVE: alive_of,
    DEAD: dead_of,
    NACK: nack_of,
    ERROR: error_of,
}
WRITERS: Final[dict[type, tuple[int, Callable[[Any], bytes]]]] = {
    Ping: (PING, pack_ping),
    IndirectPing: (INDIRECT_PING, pack_indirect_ping),
    Ack: (ACK, pack_ack),
    Suspect: (SUSPECT, pack_accusation),
    Alive: (ALIVE, pack_alive),
    Dead: (DEAD, pack_accusation),
    Nack: (NACK, pack_nack),
    Error: (ERROR, pack_error),
}
