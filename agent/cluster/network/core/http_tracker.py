"""Follows the HTTP/1.1 exchanges on a tunnelled connection, without changing them.

Silence does not show that a response has ended, so a gateway needs the framing to know when it may close a connection. Anything
unexpected makes the connection opaque for good, and then nothing is concluded about it.
"""

import re
from enum import Enum, auto
from typing import Final

from agent.core.http.body import ChunkedDecoder
from agent.core.http.errors import BadMessage
from agent.core.http.head import CHUNKED, LENGTH, UNTIL_CLOSE, RequestHead, parse_request_head, parse_response_head

HEAD_BYTES_MAX: Final = 64 * 1024
_HTTP2_PREFACE: Final = b"PRI * HTTP/2.0\r\n"
_METHOD: Final = re.compile(rb"[A-Z]+(?: |\Z)")


class Phase(Enum):
    UNUSED = auto()
    REQUEST = auto()
    """A request has begun, and the server has sent nothing for it."""
    RESPONSE = auto()
    IDLE = auto()
    """Every request has its complete response."""
    HTTP2 = auto()
    """The client has sent HTTP/2's preface, and the server nothing."""
    OPAQUE = auto()


class _Message:
    """Finds the end of one message. Methods raise BadMessage."""

    def __init__(self) -> None:
        self.has_head = False
        self._head = b""
        self._left = 0
        self._chunks: ChunkedDecoder | None = None

    @property
    def is_complete(self) -> bool:
        return self.has_head and self._left == 0 and (self._chunks is None or self._chunks.done)

    def read_head(self, data: bytes) -> tuple[bytes, bytes]:
        """Return the head and the bytes after it, or two empty values until it is whole."""
        head, end, rest = (self._head + data).partition(b"\r\n\r\n")
        if len(head) > HEAD_BYTES_MAX:
            raise BadMessage(431, "the head is too long")
        self._head = b"" if end else head
        return (head + end, rest) if end else (b"", b"")

    def expect_body(self, length: int, *, is_chunked: bool) -> None:
        self.has_head = True
        self._left = 0 if is_chunked else max(length, 0)
        self._chunks = ChunkedDecoder() if is_chunked else None

    def read_body(self, data: bytes) -> None:
        chunks = self._chunks
        if chunks is not None and not chunks.done:
            chunks.feed(data)
            has_excess = bool(chunks.rest)
        else:
            self._left -= len(data)
            has_excess = self._left < 0
        if has_excess:
            raise BadMessage(400, "bytes follow the message")


class HttpTracker:
    def __init__(self) -> None:
        self.phase = Phase.UNUSED
        self.request: RequestHead | None = None
        """The head of the request in flight, once it is whole."""
        self._messages: tuple[_Message, _Message] | None = None
        """That request and its response."""

    @property
    def is_between_requests(self) -> bool:
        return self.phase in (Phase.UNUSED, Phase.IDLE)

    def on_client_data(self, data: bytes) -> None:
        if self.phase is Phase.UNUSED and data.startswith(_HTTP2_PREFACE):
            self.phase = Phase.HTTP2
        elif self.is_between_requests:
            self._messages = (_Message(), _Message()) if _METHOD.match(data) else None
            self.phase = Phase.OPAQUE if self._messages is None else Phase.REQUEST
        if self._messages is None:
            return
        try:
            self._read_request(self._messages[0], data)
        except BadMessage:
            self._end(Phase.OPAQUE)
        self._end_if_complete()

    def on_server_data(self, data: bytes) -> None:
        if self._messages is None or self.request is None:
            self._end(Phase.OPAQUE)
            return
        self.phase = Phase.RESPONSE
        try:
            self._read_response(self._messages[1], self.request.method, data)
        except BadMessage:
            self._end(Phase.OPAQUE)
        self._end_if_complete()

    def _read_request(self, message: _Message, data: bytes) -> None:
        if not message.has_head:
            raw, data = message.read_head(data)
            if not raw:
                return
            head = self.request = parse_request_head(raw)
            message.expect_body(head.content_length, is_chunked=head.chunked)
        message.read_body(data)

    def _read_response(self, message: _Message, method: bytes, data: bytes) -> None:
        while not message.has_head:
            raw, data = message.read_head(data)
            if not raw:
                return
            head = parse_response_head(raw, method)
            if head.status == 101 or method == b"CONNECT" or head.body == UNTIL_CLOSE:
                raise BadMessage(502, "the response ends only with the connection")
            if head.status >= 200:
                message.expect_body(head.content_length if head.body == LENGTH else 0, is_chunked=head.body == CHUNKED)
        message.read_body(data)

    def _end_if_complete(self) -> None:
        if self._messages is not None and all(message.is_complete for message in self._messages):
            self._end(Phase.IDLE)

    def _end(self, phase: Phase) -> None:
        self.phase = phase
        self.request = None
        self._messages = None
