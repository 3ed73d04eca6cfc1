"""HTTP/2 upstreams. To `Forward`, each stream is a connection that serves one request."""

from typing import Final

from agent.core.http.body import FORBIDDEN_TRAILERS
from agent.core.http.errors import BadMessage
from agent.core.http.fields import Field
from agent.core.http.head import RequestHead
from agent.proxy.buffer_budget import BufferBudget
from agent.proxy.datapath import DataPath
from agent.proxy.http import grpc
from agent.proxy.http.flow_control import DISTANT_S, INITIAL_WINDOW, ReceiveWindow
from agent.proxy.http.long_status import with_long_values
from agent.proxy.http.oversized_fields import STRING_BYTES_MAX
from agent.proxy.http2.headers import RequestEncoder, ResponseDecoder, parse_trailers, trailer_headers
from agent.proxy.http2.session import CANCEL, NO_ERROR, REFUSED_STREAM, Received, Session
from agent.proxy.routing import endpoint as outcome
from agent.proxy.sink import ResponseSink
from agent.proxy.upstream.attempt import Attempt
from agent.proxy.upstream.connection import CLOSED, IN_BODY, UpstreamConnection
from agent.runtime.timer_wheel import Alarm

QUIET_S: Final = 5.0
"""A server that has sent anything within this time is not probed."""
KEEPALIVE_TIMEOUT_S: Final = 20.0
"""gRPC's default. The client's own timeout is not visible on the wire."""
GRPC_STATUS_BYTES: Final = 524_288
"""Extra room in a gRPC response's headers and trailers: the text and details of its status may each hold a stack trace."""

_NO_TRAILERS: Final[list[Field]] = []
_OUTCOMES: Final = {
    grpc.UNKNOWN: outcome.SERVER_ERROR,
    grpc.INTERNAL: outcome.SERVER_ERROR,
    grpc.DATA_LOSS: outcome.SERVER_ERROR,
    grpc.UNAVAILABLE: outcome.GATEWAY_ERROR,
    grpc.RESOURCE_EXHAUSTED: outcome.OVERLOADED,
    # A caller must not be able to eject an endpoint by choosing a short deadline.
    grpc.DEADLINE_EXCEEDED: outcome.CANCELLED,
    grpc.CANCELLED: outcome.CANCELLED,
}


class ClientStream(UpstreamConnection):
    """One attempt."""

    def __init__(self, session: ClientSession) -> None:
        super().__init__(session.connection.home, session.connection.head_bytes_max, session.connection.header_count_max)
        self.session = session
        self.stream_id = 0
        self.unconsumed = 0
        self.is_grpc = False
        self.window: ReceiveWindow | None = None
        """Created for responses that may outgrow the initial window."""
        self.watched_at = 0.0
        """When the client last sent a keepalive."""

    # -- UpstreamConnection

    def send_request(self, head: RequestHead, wire: bytes, body: list[bytes], size: int, ended: ResponseSink | None) -> None:
        session = self.session
        self.is_grpc = head.grpc
        if head.grpc:
            self.head_bytes_max += GRPC_STATUS_BYTES
        self.stream_id = session.send_request(session.encoder.encode(wire, head.prefix, head.grpc), not head.has_body)
        if not self.stream_id:
            session.on_goaway()
            session.loop.call_soon(self.on_closed, REFUSED_STREAM)
            return
        session.streams[self.stream_id] = self
        if session.estimate.window and session.estimate.round_trip_s > DISTANT_S:
            session.loop.call_soon(self._anticipate)  # the engine knows the stream once its headers are flushed
        session.buffer_bytes_max = session.path.buffers.queue_limit(session.path.http.buffer_bytes_max)
        for piece in body:
            session.send_data(self.stream_id, piece)
        if ended is not None and head.has_body:
            self.end_request(head, ended)

    def _anticipate(self) -> None:
        if self.state != CLOSED and self.window is None:
            self.window = ReceiveWindow(self.session.estimate, self.stream_id, INITIAL_WINDOW, self.session.path.clock())
            if self.window.anticipate():
                self.session.set_window(self.stream_id, self.window.size)

    def send_body(self, head: RequestHead, piece: bytes) -> None:
        if self.stream_id:
            session = self.session
            session.buffer_bytes_max = session.path.buffers.queue_limit(session.path.http.buffer_bytes_max)
            session.send_data(self.stream_id, piece)

    def end_request(self, head: RequestHead, sink: ResponseSink) -> None:
        if self.stream_id:
            self.session.send_end(self.stream_id, trailer_headers(sink.last_request_chunk()))

    def limit_buffers(self, buffers: BufferBudget) -> None:
        """The stream's window and send queue already follow the budget."""

    def local_address(self) -> object:
        return self.session.connection.local_address()

    def unsent(self) -> int:
        return self.session.queued(self.stream_id) if self.stream_id else 0

    def pause_reading(self) -> None:
        self.reading_paused = self.state != CLOSED

    def resume_reading(self) -> None:
        self.reading_paused = False
        if self.unconsumed:
            self.window = self.session.pass_on(self.stream_id, self.unconsumed, self.window, self.state == CLOSED)
            self.session.schedule_flush()
            self.unconsumed = 0

    def close(self) -> None:
        if self.state != CLOSED:
            self._detach()
            if self.stream_id:
                self.session.reset(self.stream_id, CANCEL)

    def _detach(self) -> None:
        self.state = CLOSED
        self.user = None
        self.session.path.wheel.drop(self)
        self.resume_reading()
        if self.window is not None:
            self.session.release_window(self.window)

    def on_keepalive(self, now: float) -> None:
        self.watched_at = now
        self.session.probe(now)

    # -- from the session

    def on_headers(self, headers: Received, ended: bool) -> None:
        user = self.user
        if user is None:
            return
        try:
            head = self.session.decoder.decode(self._with_long_values(headers), self.method, self.head_bytes_max)
        except BadMessage as error:
            self._bad(error.reason)
            return
        if head.status < 200:
            user.on_informational(head)
            return
        self.state = IN_BODY
        if ended:
            self._read_status(head.fields)
        user.on_head(head)
        self._advance(ended)

    def on_data(self, data: bytes, ended: bool) -> None:
        if self.user is not None and len(data) > 0:
            self.user.on_body(data)
        if self.reading_paused:
            self.unconsumed += len(data)
        else:
            self.window = self.session.pass_on(self.stream_id, len(data), self.window, ended or self.state == CLOSED)
        self._advance(ended)

    def on_trailers(self, headers: Received) -> None:
        try:
            trailers = parse_trailers(self._with_long_values(headers), self.head_bytes_max, self.header_count_max)
        except BadMessage as error:
            self._bad(error.reason)
            return
        self._read_status(trailers)
        # gRPC metadata may have any name.
        self._complete(trailers if self.is_grpc else [field for field in trailers if field.name not in FORBIDDEN_TRAILERS])

    def _with_long_values(self, headers: Received) -> Received:
        long_values = self.session.long_values
        if not long_values:
            return headers
        if not self.is_grpc and any(value in long_values for _, value in headers):
            raise BadMessage(502, f"a field of more than {STRING_BYTES_MAX} bytes")
        return with_long_values(headers, long_values, self.head_bytes_max)

    def on_closed(self, error_code: int) -> None:
        """A stream that still has its attempt was reset."""
        attempt = self.user
        if not isinstance(attempt, Attempt):
            return
        attempt.reused = False  # not a stale pooled connection
        if error_code == REFUSED_STREAM and self.state != IN_BODY:
            attempt.refused = True
            attempt.sent = False
        attempt.forward.sink.on_upstream_reset(error_code)
        cancelled = self.is_grpc and error_code in (CANCEL, NO_ERROR)  # how servers end a call whose deadline has passed
        self.fail(outcome.CANCELLED if cancelled else outcome.RESET, f"the upstream reset the stream with HTTP/2 error {error_code}")

    def fail(self, code: int, detail: str) -> None:
        user = self.user
        self._detach()
        if user is not None:
            user.on_broken(code, detail)

    def _read_status(self, fields: list[Field]) -> None:
        attempt = self.user
        if self.is_grpc and isinstance(attempt, Attempt):
            for field in fields:
                if field.name == b"grpc-status":
                    status = grpc.parse_status(field.value)
                    attempt.code = _OUTCOMES.get(status, attempt.code)
                    attempt.is_rejection = status != grpc.OK and attempt.code == outcome.OK

    def _advance(self, ended: bool) -> None:
        if ended:
            self._complete(_NO_TRAILERS)
        elif self.user is not None:
            self.user.on_flush()

    def _complete(self, trailers: list[Field]) -> None:
        user = self.user
        if self.request_sent:
            self._detach()
        else:
            self.close()
        if user is not None:
            user.on_end(trailers)


class ClientSession(Session):
    """The streams of one upstream connection."""

    def __init__(self, path: DataPath, connection: UpstreamConnection) -> None:
        super().__init__(path.loop, connection.transport, server=False, limits=path.http, budget=path.buffers, shared=True)
        self.path = path
        self.connection = connection
        self.encoder = RequestEncoder(b"http" if connection.transport.get_extra_info("ssl_object") is None else b"https")
        self.decoder = ResponseDecoder(connection.header_count_max)
        self.streams: dict[int, ClientStream] = {}
        self.long_values = self._oversized.set_aside
        self.heard_at = path.now
        self.alarm: Alarm | None = None
        """Runs while a probe is unanswered."""

    def data_received(self, data: bytes) -> None:
        self.heard_at = self.path.clock()
        if self.alarm is not None:
            self._stop_probing()
        super().data_received(data)
        if self.long_values:
            self.long_values.clear()

    def probe(self, now: float) -> None:
        """Check a quiet server on behalf of a client, whose keepalives the agent answers itself."""
        if self.alarm is None and now - self.heard_at >= QUIET_S and not self.finished:
            self.alarm = Alarm(self._on_silence)
            self.path.wheel.arm(self.alarm, now + KEEPALIVE_TIMEOUT_S)
            self.send_probe()

    def _stop_probing(self) -> None:
        if self.alarm is not None:
            self.path.wheel.release(self.alarm)
            self.alarm = None

    def _on_silence(self, now: float) -> None:
        """Fail the streams of clients that use keepalives. The others would have kept waiting without the agent, too."""
        self._stop_probing()
        self.on_goaway()
        for stream in list(self.streams.values()):
            if stream.watched_at > self.heard_at:
                self.reset(stream.stream_id, CANCEL)
                attempt = stream.user
                if isinstance(attempt, Attempt):
                    attempt.reused = False
                stream.fail(outcome.RESET, f"the upstream did not answer a keepalive within {KEEPALIVE_TIMEOUT_S:g} s")

    def is_writable(self) -> bool:
        return not self.connection.writing_paused

    def on_headers(self, stream_id: int, headers: Received, ended: bool) -> None:
        stream = self.streams.get(stream_id)
        if stream is not None:
            stream.on_headers(headers, ended)

    def on_data(self, stream_id: int, data: bytes, ended: bool) -> None:
        stream = self.streams.get(stream_id)
        if stream is not None:
            stream.on_data(data, ended)
        else:
            self.consume(stream_id, len(data))

    def on_trailers(self, stream_id: int, headers: Received) -> None:
        stream = self.streams.get(stream_id)
        if stream is not None:
            stream.on_trailers(headers)

    def on_backpressure(self, stream_id: int, blocked: bool) -> None:
        stream = self.streams.get(stream_id)
        if stream is None:
            return
        if blocked:
            stream.pause_writing()
        else:
            stream.resume_writing()

    def on_stream_closed(self, stream_id: int, error_code: int) -> None:
        stream = self.streams.pop(stream_id, None)
        if stream is not None:
            stream.on_closed(error_code)

    def on_finished(self, error: str) -> None:
        self._stop_probing()
        self.connection.close()
        while self.streams:
            stream_id, stream = self.streams.popitem()
            if stream_id > self.last_written_request:
                stream.on_closed(REFUSED_STREAM)
            else:
                stream.fail(outcome.RESET, error or "the upstream closed the connection")
