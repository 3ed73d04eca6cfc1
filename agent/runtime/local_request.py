"""Sends an HTTP request to a server in this process, without a socket.

A streamed response then reaches its reader within the callback that has received it from upstream. Over loopback, each piece would cost two
more system calls and two more iterations of the event loop.
"""

import asyncio
import zlib
from collections.abc import Callable
from typing import Any, Final, Self

from agent.core.http.body import ChunkedDecoder
from agent.core.http.errors import BadMessage
from agent.core.http.head import CHUNKED, LENGTH, NO_BODY, UNTIL_CLOSE, ResponseHead, parse_response_head

BUFFER_BYTES_MAX: Final = 64 * 1024 * 1024
SILENCE_S: Final = 3600.0
"""The timeouts of the server normally apply first."""
_HEAD_END: Final = b"\r\n\r\n"
_FIELDS_MAX: Final = 4096
"""The server has applied its own limit."""
_GZIP_OR_ZLIB: Final = 32 + zlib.MAX_WBITS


class ResponseError(Exception):
    """The response broke off, or cannot be read."""


class LocalRequest:
    """One POST request and its response. Entering its `async with` block waits for the head.

    `server` is the asyncio protocol of a new connection. Coroutines raise ResponseError or TimeoutError.
    """

    head: ResponseHead

    def __init__(self, server: Any, request: bytes) -> None:
        self._transport = _Transport(server, self._on_data, self._on_closed)
        self._request = request
        self._unfinished_head: bytes | None = b""
        self._chunks = ChunkedDecoder()
        self._received_bytes = 0
        self._inflater: zlib._Decompress | None = None
        self._buffer = bytearray()
        self._on_body: Callable[[bytes], None] = self._gather
        self._is_complete = False
        self._error: Exception | None = None
        self._changed = asyncio.Event()

    async def __aenter__(self) -> Self:
        try:
            self._transport.send(self._request)
            self._request = b""
            await self._until(lambda: self._unfinished_head is None)
        except BaseException:
            self.close()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    async def peek(self) -> bytes:
        """The body's first bytes, which are not consumed."""
        await self._until(lambda: bool(self._buffer) or self._is_complete)
        return bytes(self._buffer)

    async def read(self) -> bytes:
        """The whole body."""
        await self._until(lambda: self._is_complete)
        return bytes(self._buffer)

    async def stream_to(self, on_body: Callable[[bytes], None]) -> None:
        """Pass on each piece of the body as it arrives, until the end. An exception in `on_body` is raised here."""
        self._on_body = on_body
        on_body(bytes(self._buffer))
        self._buffer.clear()
        await self._until(lambda: self._is_complete)

    def set_paused(self, *, paused: bool) -> None:
        """A paused server stops reading from its own upstream."""
        self._transport.set_paused(paused=paused)

    def close(self) -> None:
        """Cancels the request unless it is complete."""
        self._transport.abort()

    async def _until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            if self._error is not None:
                raise self._take_error()
            self._changed.clear()
            received_bytes = self._received_bytes
            try:
                async with asyncio.timeout(SILENCE_S):
                    await self._changed.wait()
            except TimeoutError:
                if self._received_bytes == received_bytes:
                    raise

    def _take_error(self) -> Exception:
        """A raised error must not stay here: its traceback holds the callers' frames, which hold this request."""
        assert self._error is not None
        error, self._error = self._error, ResponseError(str(self._error))
        return error

    # -- called by the server

    def _on_data(self, data: bytes) -> None:
        try:
            if self._unfinished_head is None:
                self._read_body(data)
            else:
                self._read_head(self._unfinished_head + data)
        except Exception as error:  # it belongs to the reader, not to the server's callback
            self._error = ResponseError(str(error)) if isinstance(error, BadMessage | zlib.error) else error
            self.close()

    def _read_head(self, data: bytes) -> None:
        while _HEAD_END in data:
            raw, _, data = data.partition(_HEAD_END)
            self.head = parse_response_head(raw + _HEAD_END, b"POST", _FIELDS_MAX)
            if self.head.status >= 200:
                self._begin_body(data)
                return
        self._unfinished_head = data

    def _begin_body(self, data: bytes) -> None:
        self._unfinished_head = None
        if self.head.get(b"content-encoding") in (b"gzip", b"deflate"):  # some gateways compress unasked
            self._inflater = zlib.decompressobj(_GZIP_OR_ZLIB)
        self._changed.set()
        self._read_body(data)

    def _read_body(self, data: bytes) -> None:
        framing = self.head.body
        self._received_bytes += len(data)
        if framing == CHUNKED:
            data = b"".join(self._chunks.feed(data))
            is_last = self._chunks.done
        else:
            is_last = framing == NO_BODY or (framing == LENGTH and self._received_bytes >= self.head.content_length)
        if self._inflater is not None:
            data = self._inflate(data)
        if data:
            self._on_body(data)
        if is_last:
            self._is_complete = True
            self._changed.set()

    def _inflate(self, data: bytes) -> bytes:
        """A gzip body may have several members, such as one for each event (RFC 1952 section 2.2)."""
        assert self._inflater is not None
        inflated = bytearray()
        while data:
            if self._inflater.eof:
                self._inflater = zlib.decompressobj(_GZIP_OR_ZLIB)
            inflated += self._inflater.decompress(data, BUFFER_BYTES_MAX)
            if self._inflater.unconsumed_tail or len(inflated) > BUFFER_BYTES_MAX:
                raise ResponseError("the response is too large")
            data = self._inflater.unused_data
        return bytes(inflated)

    def _gather(self, data: bytes) -> None:
        self._buffer += data
        self._changed.set()
        if len(self._buffer) > BUFFER_BYTES_MAX:
            raise ResponseError("the response is too large")

    def _on_closed(self, is_clean: bool) -> None:
        if is_clean and self._unfinished_head is None and self.head.body == UNTIL_CLOSE:
            self._is_complete = True
        self._error = self._error or ResponseError("the connection ended before the response")
        self._on_body = _ignore
        self._changed.set()


def _ignore(_: object) -> None:
    """Replaces a callback after the end, so that no reference cycle is left."""


class _Transport(asyncio.Transport):
    """The server's end of the connection."""

    def __init__(self, server: Any, on_data: Callable[[bytes], None], on_closed: Callable[[bool], None]) -> None:
        super().__init__({"peername": ("127.0.0.1", 0)})
        self._server = server
        self._on_data = on_data
        self._on_closed = on_closed
        self._is_paused = False

    def send(self, request: bytes) -> None:
        self._server.connection_made(self)
        if not self.is_closing():
            self._server.data_received(request)

    def set_paused(self, *, paused: bool) -> None:
        if self.is_closing() or paused == self._is_paused:
            return
        self._is_paused = paused
        if paused:
            self._server.pause_writing()
        else:
            self._server.resume_writing()

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self._on_data(bytes(data))

    def close(self) -> None:
        self._end(is_clean=True)

    def abort(self) -> None:
        self._end(is_clean=False)

    def _end(self, *, is_clean: bool) -> None:
        if not self.is_closing():
            asyncio.get_running_loop().call_soon(self._server.connection_lost, None)
            self._on_closed(is_clean)
            self._server = None
            self._on_data = self._on_closed = _ignore

    def is_closing(self) -> bool:
        return self._server is None

    def can_write_eof(self) -> bool:
        return False

    def get_write_buffer_size(self) -> int:
        return 0

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Nothing is buffered."""

    def pause_reading(self) -> None:
        """The whole request has arrived."""

    def resume_reading(self) -> None:
        """The whole request has arrived."""
