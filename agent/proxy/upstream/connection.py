"""A connection to an upstream: one response at a time, strict framing, nothing left over for the next request."""

from math import inf
from typing import Any, Final

from agent.core.http.body import ChunkedDecoder, encode_chunk
from agent.core.http.errors import BadMessage
from agent.core.http.fields import Field
from agent.core.http.head import CHUNKED, LENGTH, NO_BODY, RequestHead, ResponseHead, response_head
from agent.proxy.buffer_budget import BufferBudget, pause_when_unsent
from agent.proxy.routing import endpoint as outcome
from agent.proxy.sink import COPY_MAX, ResponseSink
from agent.runtime.sockets import read_remaining, reset
from agent.runtime.timer_wheel import Timed

INFORMATIONAL_BURST: Final = 1024
"""Maximum 1xx responses in one read. A server may report progress for as long as it likes, but a flood gets a 502."""

HELD_BYTES_MAX: Final = 65_536
"""Maximum bytes buffered from an upstream before its tunnel opens."""

IDLE: Final = 0
AWAIT_HEAD: Final = 1
IN_BODY: Final = 2
TUNNEL: Final = 3
CLOSED: Final = 4

ORDINARY_RESPONSE: Final = 1
ERROR_RESPONSE: Final = 2
EVENT_STREAM: Final = 4
"""Kinds of response, as bits. A server may close the connection after one kind without announcing it."""

_NO_TRAILERS: Final[list[Field]] = []


class Multiplexer:
    """The HTTP/2 connections to one endpoint (`agent.proxy.http2.pool`)."""

    def acquire(self, user: AttemptHandler, may_fall_back: bool, resent: bool) -> None:
        """Like `Pool.acquire`, for a stream. may_fall_back: an HTTP/1.1 connection will do if the endpoint rejects HTTP/2."""
        raise NotImplementedError

    def forget(self, user: AttemptHandler) -> None:
        """`user` has stopped waiting."""
        raise NotImplementedError

    def close(self) -> None:
        """Close each connection after its last stream."""
        raise NotImplementedError


class PinnedConnections:
    """The idle passthrough connections of one client connection (`agent.proxy.upstream.pool`)."""

    def __init__(self) -> None:
        self.idle: set[UpstreamConnection] = set()
        self.http2: dict[ConnectionHome, Multiplexer] = {}
        self.closed = False

    def close(self) -> None:
        """The client has disconnected."""
        self.closed = True
        for connection in self.idle:
            connection.close()
        for multiplexer in list(self.http2.values()):
            multiplexer.close()


class AttemptHandler:
    """The callbacks through which an `UpstreamConnection` reports on one attempt."""

    def wants_tunnel(self) -> bool:
        """Whether the upstream may speak first."""
        return False

    def wants_http2(self) -> bool:
        """Whether the connection will carry HTTP/2."""
        return False

    def pinned_connections(self) -> PinnedConnections | None:
        """Return the requesting client's pinned connections, or None if the request belongs to no single client."""
        return None

    def has_other_endpoints(self) -> bool:
        """Whether the request could go elsewhere instead of waiting for a slow endpoint."""
        return False

    def is_waiting(self) -> bool:
        """Whether it still needs a connection."""
        return True

    def is_repeatable(self) -> bool:
        """Whether the request may be resent if a reused connection turns out to be closed."""
        return False

    def on_connected(self, connection: UpstreamConnection) -> None:
        """A connection is ready for the request."""
        raise NotImplementedError

    def on_unreachable(self, code: int, detail: str) -> None:
        """No connection could be obtained. `code` is an outcome from `agent.proxy.routing.endpoint`."""
        raise NotImplementedError

    def on_informational(self, head: ResponseHead) -> None:
        raise NotImplementedError

    def on_head(self, head: ResponseHead) -> None:
        raise NotImplementedError

    def on_body(self, piece: bytes) -> None:
        raise NotImplementedError

    def on_flush(self) -> None:
        raise NotImplementedError

    def on_end(self, trailers: list[Field]) -> None:
        raise NotImplementedError

    def try_extend_deadline(self) -> bool:
        """Called when the connection's deadline passes. True keeps the connection open."""
        return False

    def on_broken(self, code: int, detail: str) -> None:
        """The connection or the message broke before the response was complete."""
        raise NotImplementedError

    def on_writable(self) -> None:
        """The transport is writable again after a pause."""
        raise NotImplementedError

    def on_tunnel_data(self, data: bytes) -> None:
        raise NotImplementedError

    def on_last_tunnel_data(self, data: bytes) -> None:
        """Bytes that were still unread when the connection failed."""
        self.on_tunnel_data(data)

    def on_tunnel_eof(self) -> None:
        raise NotImplementedError

    def on_tunnel_reset(self) -> None:
        """Replaces the last `on_tunnel_eof` if the connection did not end in order."""
        self.on_tunnel_eof()


class ConnectionHome:
    """The pool interface that a connection reports to."""

    def __init__(self) -> None:
        self.doubted_kinds = EVENT_STREAM
        """The kinds of response after which the server may close the connection. llama.cpp does after every stream."""

    def on_free(self, connection: UpstreamConnection) -> None:
        """The exchange is over and the connection can serve another."""
        raise NotImplementedError

    def on_retired(self, connection: UpstreamConnection) -> None:
        """The connection is a stream of a shared connection that should take no more requests."""

    def on_gone(self, connection: UpstreamConnection) -> None:
        """The connection is closed."""
        raise NotImplementedError


class UpstreamConnection(Timed):
    """asyncio protocol (by duck typing, so that it compiles natively) of one connection to an endpoint."""

    def __init__(self, home: ConnectionHome, head_bytes_max: int, header_count_max: int) -> None:
        super().__init__()
        self.home = home
        self.head_bytes_max = head_bytes_max
        self.header_count_max = header_count_max
        self.transport: Any = None
        self.state = IDLE
        self.user: AttemptHandler | None = None
        self.method = b"GET"
        self.buffer = b""
        self.head: ResponseHead | None = None
        self.left = 0
        self.chunked: ChunkedDecoder | None = None
        self.requests = 0
        self.idle_since = 0.0
        self.retire_at = inf
        """When it becomes too old for reuse."""
        self.owner: PinnedConnections | None = None
        self.dropped = False
        """The upstream closed it while it was idle."""
        self.unanswered = False
        """The upstream closed it instead of responding."""
        self.reading_paused = False
        self.held = False
        """Buffer the upstream's data and EOF, because the connection's tunnel is not open yet."""
        self.ended_early = False
        self.writing_paused = False
        self.may_switch = False
        """Whether the request asked for an upgrade, which makes a 101 response valid."""
        self.request_sent = True
        """False while the request body is being sent. If the response ends first, the connection is not reused."""
        self.keep = True
        self.response_kind = 0
        """The kind of its latest response."""
        self.limit_reason = ""
        """The error message to use when `deadline` expires."""

    # -- transport callbacks

    def connection_made(self, transport: Any) -> None:
        self.transport = transport
        pause_when_unsent(transport)

    def pause_writing(self) -> None:
        self.writing_paused = True

    def resume_writing(self) -> None:
        self.writing_paused = False
        if self.user is not None:
            self.user.on_writable()

    def data_received(self, data: bytes) -> None:
        state = self.state
        if state == AWAIT_HEAD:
            self._read_head(data)
        elif state == IN_BODY:
            self._read_body(data)
            if self.state == IN_BODY and self.user is not None:
                self.user.on_flush()
        elif state == TUNNEL:
            if self.user is not None:
                self.user.on_tunnel_data(data)
        elif self.held and state == IDLE:
            self.buffer += data
            if len(self.buffer) > HELD_BYTES_MAX:
                self.pause_reading()
        else:
            self.close()  # unsolicited data on an idle connection

    def eof_received(self) -> bool:
        if self.state == TUNNEL and self.user is not None:
            self.user.on_tunnel_eof()
            return True
        self.ended_early = self.held
        return self.held

    def connection_lost(self, error: BaseException | None) -> None:
        if isinstance(error, ConnectionError) and (self.state == AWAIT_HEAD or self.state == IN_BODY):
            self._read_early_response()
        elif isinstance(error, ConnectionError) and self.state == TUNNEL and self.user is not None:
            last = read_remaining(self.transport)  # such as a WebSocket's close frame, or a GOAWAY
            if last:
                self.user.on_last_tunnel_data(last)
        # EPIPE means that the upstream closed in order before our write; a reset would be ECONNRESET.
        orderly = error is None or isinstance(error, BrokenPipeError)
        state = self.state
        self.dropped = state == IDLE
        self.unanswered = state == AWAIT_HEAD
        self.state = CLOSED
        self.deadline = 0.0
        user = self.user
        self.user = None
        self.home.on_gone(self)
        if user is None:
            return
        if state == IN_BODY and self.chunked is None and self.left < 0 and orderly:
            user.on_end(_NO_TRAILERS)
        elif state == TUNNEL:
            if orderly:
                user.on_tunnel_eof()
            else:
                user.on_tunnel_reset()
            user.on_end(_NO_TRAILERS)
        else:
            where = "before a response" if state == AWAIT_HEAD else "in the middle of a response body"
            user.on_broken(outcome.RESET, f"the upstream closed the connection {where}")

    def on_carrier_retired(self) -> None:
        """The shared connection that carries this one is draining or may be dead."""
        if self.state != CLOSED:
            self.home.on_retired(self)

    def on_deadline(self, now: float) -> None:
        user = self.user
        if user is None:
            self.close()
            return
        if user.try_extend_deadline():
            return
        self.user = None
        self.close()
        user.on_broken(outcome.TIMEOUT, self.limit_reason)

    # -- use

    def begin(self, user: AttemptHandler, method: bytes) -> None:
        """Take the connection for one request; the caller then writes it to `transport`."""
        self.user = user
        self.method = method
        self.state = AWAIT_HEAD
        self.requests += 1
        self.may_switch = False
        self.request_sent = True

    def send_request(self, head: RequestHead, wire: bytes, body: list[bytes], size: int, ended: ResponseSink | None) -> None:
        """Write the head and the `size` bytes of body received so far. ended: supplies the trailers, if the body is complete."""
        if not head.has_body:
            self.transport.write(wire)
            return
        pieces = [wire]
        for piece in body:
            pieces.append(encode_chunk(piece) if head.chunked else piece)
        if ended is not None and head.chunked:
            pieces.append(ended.last_request_chunk())
        if size <= COPY_MAX:
            self.transport.write(b"".join(pieces))
        else:
            self.transport.writelines(pieces)

    def send_body(self, head: RequestHead, piece: bytes) -> None:
        self.transport.write(encode_chunk(piece) if head.chunked else piece)

    def end_request(self, head: RequestHead, sink: ResponseSink) -> None:
        if head.chunked:
            self.transport.write(sink.last_request_chunk())

    def close(self) -> None:
        """Close the connection without notifying its attempt, which requested the close or already knows."""
        if self.state != CLOSED:
            self.state = CLOSED
            self.deadline = 0.0
            self.user = None
            if self.writing_paused and not self.transport.is_closing():
                reset(self.transport)  # a FIN would wait behind the bytes that the upstream is not reading
            else:
                self.transport.abort()

    def begin_tunnel(self) -> None:
        """Deliver the data buffered while the tunnel was opening, and resume reading."""
        self.held = False
        self.resume_reading()
        early = self.buffer
        self.buffer = b""
        if early and self.user is not None:
            self.user.on_tunnel_data(early)
        if self.ended_early and self.user is not None:
            self.user.on_tunnel_eof()

    def limit_buffers(self, buffers: BufferBudget) -> None:
        """Read ahead less, because the buffer budget is exhausted."""
        if self.state != CLOSED:
            buffers.limit_reads(self.transport)

    def local_address(self) -> object:
        return self.transport.get_extra_info("sockname")

    def unsent(self) -> int:
        """Bytes of the request that wait to be written."""
        return int(self.transport.get_write_buffer_size())

    def on_keepalive(self, now: float) -> None:
        """The client is checking that its server is alive. HTTP/1.1 has no way to ask."""

    def pause_reading(self) -> None:
        if not self.reading_paused and self.state != CLOSED:
            self.reading_paused = True
            self.transport.pause_reading()

    def resume_reading(self) -> None:
        if self.reading_paused and self.state != CLOSED:
            self.reading_paused = False
            self.transport.resume_reading()

    # -- reading

    def _read_early_response(self) -> None:
        """An upstream that rejects an upload responds and closes, so our write can fail before the event loop has read the response."""
        self.request_sent = False
        data = read_remaining(self.transport)
        if data:
            self.data_received(data)

    def _read_head(self, data: bytes) -> None:
        if self.buffer:
            data = self.buffer + data
            self.buffer = b""
        informational = 0
        while True:
            end = data.find(b"\r\n\r\n")
            if end < 0:
                if len(data) > self.head_bytes_max:
                    self._bad(f"response head of more than {self.head_bytes_max} bytes")
                elif data.count(b"\n") != data.count(b"\r\n"):
                    self._bad("bare LF in the response head")
                else:
                    self.buffer = data
                return
            end += 4
            if end > self.head_bytes_max:
                self._bad(f"response head of {end} bytes; at most {self.head_bytes_max} are accepted")
                return
            try:
                head = response_head(data[:end], self.method, self.header_count_max)
            except BadMessage as error:
                self._bad(error.reason)
                return
            data = data[end:] if end < len(data) else b""
            if head.status == 101 and not self.may_switch:
                self._bad("101 to a request that did not ask for another protocol")
                return
            if head.status >= 200 or head.status == 101:
                self._start_body(head, data)
                return
            informational += 1
            if informational > INFORMATIONAL_BURST:
                self._bad(f"more than {INFORMATIONAL_BURST} informational responses at once")
                return
            if self.user is not None:
                self.user.on_informational(head)
            if not data or self.state != AWAIT_HEAD:
                return

    def _start_body(self, head: ResponseHead, rest: bytes) -> None:
        user = self.user
        if user is None:
            self.close()
            return
        self.head = head
        self.keep = head.keep_alive
        self.home.doubted_kinds &= ~self.response_kind  # it has outlived the previous response
        self.response_kind = ORDINARY_RESPONSE if head.status < 400 else ERROR_RESPONSE
        if head.status == 101:
            self.state = TUNNEL
            user.on_head(head)
            if rest and self.user is not None:
                user.on_tunnel_data(rest)
            return
        self.state = IN_BODY
        self.chunked = None
        kind = head.body
        if kind == NO_BODY:
            self.left = 0
        elif kind == LENGTH:
            self.left = head.content_length
        elif kind == CHUNKED:
            self.left = 0
            self.chunked = ChunkedDecoder(self.head_bytes_max, self.header_count_max)
            if (head.get(b"content-type") or b"").startswith(b"text/event-stream"):
                self.response_kind = EVENT_STREAM
        else:
            self.left = -1
        user.on_head(head)
        if self.state != IN_BODY or self.user is None:
            return
        if kind == NO_BODY:
            self._finish(rest, _NO_TRAILERS)
            return
        if rest:
            self._read_body(rest)
        if self.state == IN_BODY and self.user is not None:
            self.user.on_flush()

    def _read_body(self, data: bytes) -> None:
        user = self.user
        if user is None:
            return
        if self.chunked is not None:
            self._read_chunked(user, self.chunked, data)
        elif self.left < 0:
            user.on_body(data)
        else:
            size = len(data)
            left = self.left
            if size < left:
                self.left = left - size
                user.on_body(data)
            elif size == left:
                user.on_body(data)
                if self.state == IN_BODY and self.user is user:
                    self._finish(b"", _NO_TRAILERS)
            else:
                user.on_body(data[:left])
                if self.state == IN_BODY and self.user is user:
                    self._finish(data[left:], _NO_TRAILERS)

    def _read_chunked(self, user: AttemptHandler, decoder: ChunkedDecoder, data: bytes) -> None:
        try:
            pieces = decoder.feed(data)
        except BadMessage as error:
            self._bad(error.reason)
            return
        for piece in pieces:
            user.on_body(piece)
            if self.user is not user:
                return
        if decoder.done:
            self._finish(decoder.rest, decoder.trailers)

    def _finish(self, rest: bytes, trailers: list[Field]) -> None:
        user = self.user
        self.user = None
        if rest or not self.keep or not self.request_sent:
            # Unsolicited data after a response must never be mistaken for the next response.
            self.close()
        else:
            self.resume_reading()
            self.state = IDLE
            self.home.on_free(self)
        if user is not None:
            user.on_end(trailers)

    def _bad(self, detail: str) -> None:
        user = self.user
        self.user = None
        self.close()
        if user is not None:
            user.on_broken(outcome.GATEWAY_ERROR, f"bad response from the upstream: {detail}")
