"""The datagram codec, compatible with hashicorp/memberlist 0.5 and Serf.

    packet     = [ CRC crc32 ] frame                  (label and encryption are around it: envelope.py)
    frame      = message / COMPRESSED map / COMPOUND count 1*length 1*message
    message    = type map / USER bytes

Integers are big-endian. The deepest nesting sent or accepted is a compound frame inside a compressed one. A packet is accepted whole
or rejected. All functions are pure.
"""

import struct
import zlib
from collections.abc import Sequence
from functools import lru_cache
from typing import Final

from agent.cluster.swim import lzw
from agent.cluster.swim.errors import WireError
from agent.cluster.swim.messages import Alive, Dead, Foreign, Message, PushPull, Suspect, User
from agent.cluster.swim.schema import (
    ACK,
    ALIVE,
    COMPOUND,
    CRC,
    DEAD,
    INDIRECT_PING,
    NACK,
    PING,
    READERS,
    SUSPECT,
    USER,
    WRITERS,
    natural,
    read_bytes,
    unpack_body,
)

MARK: Final = b"\xf5\x01"
"""Prefix of our user data. Serf's starts with a message type (0 to 9), and others rarely start with a byte that is invalid UTF-8."""
PACKET_BYTES_MAX: Final = 65_535
"""Limit on a datagram, both on the wire and decompressed."""
PARTS_MAX: Final = 255
COMPOUND_BYTES: Final = 2
"""Fixed overhead of a compound."""
PART_BYTES: Final = 2
"""Overhead per message in a compound."""
CRC_BYTES: Final = 5

REMEMBERED: Final = 1024
"""Size of the encode and decode caches (at most about 1 MB each). Gossip repeats the same messages by design."""

NEWS: Final = frozenset({SUSPECT, ALIVE, DEAD})
IN_PACKETS: Final = NEWS | {PING, INDIRECT_PING, ACK, NACK}


def encode(message: Message) -> bytes:
    """Encode a packet message. Raises ValueError for stream-only types."""
    if isinstance(message, User):
        return b"\x08" + MARK + message.payload
    if isinstance(message, Foreign):
        return b"\x08" + message.payload
    if isinstance(message, PushPull):
        raise ValueError("PushPull goes over a stream")
    if isinstance(message, Alive | Suspect | Dead):
        return encode_news(message)
    kind, write = WRITERS[type(message)]
    if kind not in IN_PACKETS:
        raise ValueError(f"{type(message).__name__} goes over a stream")
    return bytes((kind,)) + write(message)


@lru_cache(REMEMBERED)
def encode_news(message: Alive | Suspect | Dead) -> bytes:
    kind, write = WRITERS[type(message)]
    return bytes((kind,)) + write(message)


def encoded_size(message: Message) -> int:
    """Bytes of `encode(message)`."""
    if isinstance(message, User):
        return 1 + len(MARK) + len(message.payload)
    return len(encode(message))


def pack_parts(parts: Sequence[bytes]) -> bytes:
    """Combine encoded messages into one frame. Raises ValueError above 255 parts or 65,535 bytes per part."""
    if len(parts) == 1:
        return parts[0]
    if not 0 < len(parts) <= PARTS_MAX or max(map(len, parts)) > 0xFFFF:
        raise ValueError(f"{len(parts)} parts do not make a compound")
    return struct.pack(f">BB{len(parts)}H", COMPOUND, len(parts), *map(len, parts)) + b"".join(parts)


def pack(messages: Sequence[Message]) -> bytes:
    """One frame of messages; more than one make a compound."""
    return pack_parts([encode(message) for message in messages])


def with_crc(frame: bytes) -> bytes:
    """Prefix the frame with its CRC-32, which protocol version 5 and later verify."""
    return struct.pack(">BI", CRC, zlib.crc32(frame)) + frame


def expanded(body: dict[bytes, object], bytes_max: int) -> bytes:
    """Decompress the body of a compressed frame."""
    natural(body, b"Algo", 0)
    frame = lzw.decompress(read_bytes(body, b"Buf", bytes_max), bytes_max)
    if not frame:
        raise WireError("truncated", "nothing in a compressed frame")
    return frame


def decode_packet(data: bytes) -> list[Message]:
    """Decode a packet whose label and encryption have been removed. Raises `WireError`."""
    if len(data) > PACKET_BYTES_MAX:
        raise WireError("too_large", f"a packet of {len(data)} bytes")
    if data[:1] == b"\x0c":
        if len(data) < CRC_BYTES:
            raise WireError("truncated", "a checksum without an end")
        if zlib.crc32(memoryview(data)[CRC_BYTES:]) != int.from_bytes(data[1:CRC_BYTES], "big"):
            raise WireError("checksum", "checksum mismatch")
        data = data[CRC_BYTES:]
    if data[:1] == b"\x09":
        data = expanded(unpack_body(data[1:]), PACKET_BYTES_MAX)
    if data[:1] == b"\x07":
        return [decode_message(part) for part in split_compound(data)]
    return [decode_message(data)]


def split_compound(data: bytes) -> list[bytes]:
    """Split a compound into its parts, which must fill it exactly."""
    if len(data) < COMPOUND_BYTES or not data[1]:
        raise WireError("truncated", "a compound of nothing")
    offset = COMPOUND_BYTES + PART_BYTES * data[1]
    if len(data) < offset:
        raise WireError("truncated", "a compound without its lengths")
    parts = []
    for length in struct.unpack_from(f">{data[1]}H", data, COMPOUND_BYTES):
        parts.append(data[offset : offset + length])
        offset += length
    if offset != len(data):
        raise WireError("truncated" if offset > len(data) else "malformed", "a compound of another size than its parts'")
    return parts


def decode_message(data: bytes) -> Message:
    """One message of a packet."""
    if not data:
        raise WireError("truncated", "an empty message")
    kind = data[0]
    if kind == USER:
        return user_message(data[1:])
    if kind not in IN_PACKETS:
        raise WireError("unsupported", f"message type {kind} in a packet")
    if kind in NEWS:
        return decode_news(data)
    return READERS[kind](unpack_body(data[1:]))


@lru_cache(REMEMBERED)
def decode_news(data: bytes) -> Message:
    return READERS[data[0]](unpack_body(data[1:]))


def user_message(payload: bytes) -> User | Foreign:
    """Return a `User` message if the payload has our marker, else a `Foreign` one."""
    if payload.startswith(MARK):
        return User(payload[len(MARK) :])
    return Foreign(payload)
