"""The record and frame format of peer connections.

    record = length(4, big endian) body            body: sealed where the cluster has keys (`handshake`), else as it is
    body   = msgpack array of frames               the first records of a connection are the handshake's

A frame carries one group's opaque message to a member or to the agent.
"""

import struct
from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct

VERSION: Final = 1
"""The peer protocol version. Peers with another version are rejected."""
RECORD_BYTES_MAX: Final = 8 * 1024 * 1024
"""Maximum incoming record size. A larger length prefix closes the connection before the body is read."""
RECORD_BYTES_WANTED: Final = 256 * 1024
"""Target record size, small enough that encrypting, decrypting or decoding one does not block the loop for long."""
HELLO_BYTES_MAX: Final = 4096
"""Maximum record size before the peer is authenticated."""
FRAMES_MAX: Final = 65_536
"""Maximum frames per record."""
FRAME_OVERHEAD_BYTES: Final = 64
TLS_HANDSHAKE: Final = b"\x16"
"""The first byte of a TLS connection. That of a keyed one is 0, the top of a short record's length."""

REPLICA: Final = 0
"""For the consensus core of the group's member `to`."""
SERVICE: Final = 1
"""For the agent: forwarded proposals and reads, and their responses."""
DETOUR: Final = 3
"""For an agent that passes consensus frames on between two others."""


class PeerError(Exception):
    """A peer violated the protocol or failed authentication. `reason` is a metric label."""

    def __init__(self, reason: str, text: str) -> None:
        super().__init__(text)
        self.reason = reason


class Frame(Struct, frozen=True, array_like=True, gc=False):
    """A message for a group. `sender` and `to` are member IDs, or 0 for an agent that is not a member."""

    group: Annotated[str, Meta(max_length=64)]
    channel: Annotated[int, Meta(ge=0, le=255)]
    sender: Annotated[int, Meta(ge=0, lt=2**53)]
    to: Annotated[int, Meta(ge=0, lt=2**53)]
    payload: bytes


class Hello(Struct, frozen=True, array_like=True, gc=False):
    """Each side's first message.

    `public` is an X25519 key. `keys` identifies the ring's keys, primary first; the responder lists only the chosen one. Both are empty
    without key-based encryption.
    """

    magic: str
    version: int
    cluster: Annotated[str, Meta(max_length=255)]
    name: Annotated[str, Meta(min_length=1, max_length=253)]
    nonce: Annotated[bytes, Meta(min_length=32, max_length=32)]
    public: Annotated[bytes, Meta(max_length=32)] = b""
    keys: Annotated[tuple[Annotated[bytes, Meta(max_length=32)], ...], Meta(max_length=16)] = ()


MAGIC: Final = "pilotfish-peers"
_length = struct.Struct(">I")
_encoder = msgspec.msgpack.Encoder()
_hellos = msgspec.msgpack.Decoder(Hello)
_frames = msgspec.msgpack.Decoder(Annotated[list[Frame], Meta(max_length=FRAMES_MAX)])
_UNREADABLE: Final = (msgspec.DecodeError, UnicodeDecodeError, RecursionError, MemoryError)


def record(body: bytes) -> bytes:
    """Prefix a body with its length."""
    return _length.pack(len(body)) + body


def encode_hello(hello: Hello) -> bytes:
    return _encoder.encode(hello)


def decode_hello(body: bytes) -> Hello:
    """Raises PeerError."""
    try:
        hello = _hellos.decode(body)
    except _UNREADABLE:
        raise PeerError("malformed", "the first record is not a hello") from None
    if hello.magic != MAGIC:
        raise PeerError("malformed", "the first record is not a hello")
    if hello.version != VERSION:
        raise PeerError("version", f"the peer speaks version {hello.version}, expected {VERSION}")
    return hello


def encode_frames(frames: list[Frame]) -> list[bytes]:
    """Pack frames into as few record bodies as the size limits allow."""
    total = 0
    for frame in frames:
        total += len(frame.payload) + FRAME_OVERHEAD_BYTES
    if total <= RECORD_BYTES_WANTED:
        return [_encoder.encode(frames)]
    bodies = []
    start = total = 0
    for at, frame in enumerate(frames):
        total += len(frame.payload) + FRAME_OVERHEAD_BYTES
        if total >= RECORD_BYTES_WANTED:
            bodies.append(_encoder.encode(frames[start : at + 1]))
            start, total = at + 1, 0
    if start < len(frames):
        bodies.append(_encoder.encode(frames[start:]))
    return bodies


def decode_frames(body: bytes) -> list[Frame]:
    """Raises PeerError."""
    try:
        frames: list[Frame] = _frames.decode(body)
    except _UNREADABLE as error:
        raise PeerError("malformed", f"a record has malformed frames: {error}") from None
    return frames


class RecordReader:
    """Splits a byte stream into record bodies. `limit` is the current maximum record size."""

    def __init__(self) -> None:
        self.limit = HELLO_BYTES_MAX
        self._rest = bytearray()
        self._need = 4

    def one(self, data: bytes) -> bytes | None:
        """Buffer `data` and return the next complete record, if any. Raises PeerError as soon as a length exceeds the limit."""
        rest = self._rest
        if data:
            rest += data
        if len(rest) < self._need:
            return None
        (size,) = _length.unpack_from(rest)
        if size > self.limit:
            raise PeerError("too_large", f"a record of {size} bytes, expected at most {self.limit}")
        end = 4 + size
        if len(rest) < end:
            self._need = end
            return None
        body = bytes(memoryview(rest)[4:end])
        del rest[:end]
        self._need = 4
        return body
