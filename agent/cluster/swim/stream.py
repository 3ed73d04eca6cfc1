"""The stream codec. A stream carries at most one message in each direction.

    frame     = PING map / ACK map / ERROR map / push-pull / user / COMPRESSED map
    push-pull = PUSH_PULL map(Nodes, UserStateLen, Join) Nodes*map UserStateLen*byte
    user      = USER map(UserMsgLen) UserMsgLen*byte

The peer keeps its side open while awaiting the response, so the reader parses incrementally to find the end of a frame.
"""

from collections.abc import Iterator
from typing import Any, Final

import msgpack

from agent.cluster.swim.envelope import SEAL_BYTES, Envelope
from agent.cluster.swim.errors import WireError
from agent.cluster.swim.messages import Foreign, Message, NodeState, PushPull, User
from agent.cluster.swim.schema import (
    ACK,
    COMPRESSED,
    ENCRYPTED,
    ERROR,
    LABEL,
    LIMITS,
    PING,
    PUSH_PULL,
    READERS,
    UNPACK_ERRORS,
    USER,
    WRITERS,
    Body,
    checked_body,
    flag,
    natural,
    node_state_of,
    pack_body,
    pack_node_state,
)
from agent.cluster.swim.wire import MARK, expanded, user_message

NODES_MAX: Final = 65_536
NODES_A_SLICE: Final = 200
"""Members encoded or decoded per step, which keeps a step under 2 ms."""
SMALL: Final = frozenset({PING, ACK, ERROR})


def encode_slices(message: Message) -> Iterator[bytes]:
    """Encode a stream message in bounded steps, between which the host can yield."""
    if isinstance(message, PushPull):
        user = MARK + message.user if message.user else b""
        yield b"\x06" + pack_body({"Join": message.join, "Nodes": len(message.nodes), "UserStateLen": len(user)})
        for at in range(0, len(message.nodes), NODES_A_SLICE):
            yield b"".join(map(pack_node_state, message.nodes[at : at + NODES_A_SLICE]))
        yield user
    else:
        yield encode_small(message)


def encode_small(message: Message) -> bytes:
    """Encode any stream message except a push/pull."""
    if isinstance(message, User | Foreign):
        payload = MARK + message.payload if isinstance(message, User) else message.payload
        return b"\x08" + pack_body({"UserMsgLen": len(payload)}) + payload
    kind, write = WRITERS[type(message)]
    if kind not in SMALL:
        raise ValueError(f"{type(message).__name__} goes in a packet")
    return bytes((kind,)) + write(message)


class FrameReader:
    """Incrementally parses one plaintext frame.

    While `has_more` is true, buffered input remains to be parsed. Feed b"" to continue.
    """

    def __init__(self, bytes_max: int, may_expand: bool = True) -> None:
        self._bytes_max = bytes_max
        self._may_expand = may_expand
        self._kind = -1
        self._unpacker: Any = msgpack.Unpacker(max_buffer_size=bytes_max, max_bin_len=bytes_max, max_str_len=bytes_max, **LIMITS)
        self._nodes: list[NodeState] = []
        self._nodes_remaining = -1
        self._user = bytearray()
        self._user_bytes_remaining = 0
        self._join = False
        self._inner: FrameReader | None = None
        self.has_more = False

    def feed(self, data: bytes) -> Message | None:
        """Return the message once complete, else None. Trailing bytes are left unread. Raises `WireError`."""
        self.has_more = False
        if self._inner is not None:
            return self._read_inner(b"")
        if self._kind < 0:
            if not data:
                return None
            self._kind = data[0]
            if self._kind not in SMALL and self._kind not in (PUSH_PULL, USER, COMPRESSED):
                raise WireError("unsupported", f"message type {self._kind} in a stream")
            data = data[1:]
        try:
            self._unpacker.feed(data)
        except msgpack.BufferFull:
            raise WireError("too_large", f"a stream's message of more than {self._bytes_max} bytes") from None
        if self._kind in SMALL:
            body = self._body()
            return None if body is None else READERS[self._kind](body)
        if self._kind == COMPRESSED:
            body = self._body()
            return None if body is None else self._expand(body)
        return self._push_pull() if self._kind == PUSH_PULL else self._user_message()

    def _body(self) -> Body | None:
        try:
            return checked_body(self._unpacker.unpack())
        except msgpack.OutOfData:
            return None
        except UNPACK_ERRORS as error:
            raise WireError("malformed", f"not msgpack: {error or type(error).__name__}") from None

    def _expand(self, body: Body) -> Message | None:
        if not self._may_expand:
            raise WireError("unsupported", "a compressed frame in a compressed frame")
        self._inner = FrameReader(self._bytes_max, may_expand=False)
        return self._read_inner(expanded(body, self._bytes_max))

    def _read_inner(self, data: bytes) -> Message | None:
        inner = self._inner
        assert inner is not None
        message = inner.feed(data)
        self.has_more = inner.has_more
        if message is None and not self.has_more:
            raise WireError("truncated", "a compressed frame without an end")
        return message

    def _push_pull(self) -> Message | None:
        if self._nodes_remaining < 0:
            body = self._body()
            if body is None:
                return None
            self._nodes_remaining = natural(body, b"Nodes", NODES_MAX)
            self._user_bytes_remaining = natural(body, b"UserStateLen", self._bytes_max)
            self._join = flag(body, b"Join")
        slice_end = self._nodes_remaining - NODES_A_SLICE
        while self._nodes_remaining:
            if self._nodes_remaining == slice_end:
                self.has_more = True
                return None
            body = self._body()
            if body is None:
                return None
            self._nodes.append(node_state_of(body))
            self._nodes_remaining -= 1
        if not self._take_user():
            return None
        user = bytes(self._user)
        return PushPull(tuple(self._nodes), self._join, user[len(MARK) :] if user.startswith(MARK) else b"")

    def _user_message(self) -> Message | None:
        if self._nodes_remaining < 0:
            body = self._body()
            if body is None:
                return None
            self._nodes_remaining = 0
            self._user_bytes_remaining = natural(body, b"UserMsgLen", self._bytes_max)
        return user_message(bytes(self._user)) if self._take_user() else None

    def _take_user(self) -> bool:
        if self._user_bytes_remaining:
            taken = self._unpacker.read_bytes(self._user_bytes_remaining)
            self._user += taken
            self._user_bytes_remaining -= len(taken)
        return not self._user_bytes_remaining


class StreamReader:
    """Parses one direction of a stream: the label (sent only by the initiator), the encryption and the frame."""

    def __init__(self, envelope: Envelope, labelled: bool) -> None:
        self._envelope = envelope
        self._prefix = envelope.prefix if labelled else b""
        self._no_label = labelled and not envelope.prefix
        self._buffer = bytearray()
        self._frame: FrameReader | None = None
        self._decrypted = False
        self._sealed_bytes = 0
        self.received_bytes = 0

    @property
    def has_more(self) -> bool:
        """Whether buffered input remains to be parsed. Feed b"" to continue."""
        return self._frame is not None and self._frame.has_more

    def feed(self, data: bytes) -> Message | None:
        """Return the message once complete, else None. Raises `WireError`."""
        self.received_bytes += len(data)
        if self.received_bytes > self._envelope.stream_bytes_max:
            raise WireError("too_large", f"a stream of more than {self._envelope.stream_bytes_max} bytes")
        if self._frame is not None:
            return self._read_decrypted(b"") if self._decrypted else self._frame.feed(data)
        self._buffer += data
        if not self._past_label():
            return None
        if self._buffer[0] == ENCRYPTED:
            return self._read_encrypted()
        envelope = self._envelope
        if envelope.ring is not None and not envelope.accept_plain:
            raise WireError("not_encrypted", "a plain stream, where keys are set")
        self._frame = FrameReader(envelope.stream_bytes_max)
        return self._frame.feed(bytes(self._buffer))

    def _past_label(self) -> bool:
        """Consume the label and return whether data follows it."""
        if self._prefix:
            start = bytes(self._buffer[: len(self._prefix)])
            if not self._prefix.startswith(start):
                raise WireError("label", "another cluster's label, or none")
            if len(start) < len(self._prefix):
                return False
            del self._buffer[: len(self._prefix)]
            self._prefix = b""
        elif self._no_label and self._buffer[:1] == bytes((LABEL,)):
            raise WireError("label", "a label, where this cluster has none")
        return bool(self._buffer)

    def _read_encrypted(self) -> Message | None:
        ring = self._envelope.ring
        if ring is None:
            raise WireError("not_encrypted", "an encrypted stream, where no key is set")
        if len(self._buffer) < 5:
            return None
        if not self._sealed_bytes:
            self._sealed_bytes = int.from_bytes(self._buffer[1:5], "big")
            if not SEAL_BYTES < self._sealed_bytes <= self._envelope.stream_bytes_max:
                raise WireError("too_large", f"an encrypted frame of {self._sealed_bytes} bytes")
        if len(self._buffer) < 5 + self._sealed_bytes:
            return None
        header = bytes(self._buffer[:5])
        sealed = bytes(self._buffer[5 : 5 + self._sealed_bytes])
        plain = ring.open(sealed, header + self._envelope.label)
        self._envelope.see(sealed)
        self._decrypted = True
        self._frame = FrameReader(self._envelope.stream_bytes_max)
        return self._read_decrypted(plain)

    def _read_decrypted(self, plain: bytes) -> Message | None:
        assert self._frame is not None
        message = self._frame.feed(plain)
        if message is None and not self._frame.has_more:
            raise WireError("truncated", "an encrypted frame without an end")
        return message
