"""HTTP/2 clients. Each stream enters the pipeline as a `Downstream` of its own."""

from math import inf
from typing import Final

from agent.core.http.body import FORBIDDEN_TRAILERS
from agent.core.http.errors import BadMessage
from agent.core.http.fields import Field
from agent.core.http.head import header_limit
from agent.proxy import error_responses, flags, pipeline
from agent.proxy.buffer_budget import set_protocol
from agent.proxy.cache.hit import answer_hit
from agent.proxy.downstream.phases import LINGER_BYTES_MAX, LINGER_MAX_S, LINGER_S
from agent.proxy.http.flow_control import ReceiveWindow
from agent.proxy.http2.headers import RequestDecoder, ResponseEncoder, parse_trailers
from agent.proxy.http2.response import StreamExchange, StreamTransport
from agent.proxy.http2.session import NO_ERROR, REFUSED_STREAM, Received, Session
from agent.proxy.reply import Downstream
from agent.proxy.sink import Failure
from agent.proxy.telemetry import counters
from agent.proxy.upstream.connection import PinnedConnections
from agent.proxy.upstream.liveness import InboundFlowWatch
from agent.runtime.timer_wheel import Alarm
from agent.runtime.tls.transport import TlsTransport

GOAWAY_WAIT_S: Final = 1.0
"""The time between the two GOAWAY frames if the client does not acknowledge the PING."""
KEEPALIVE_INTERVAL_MIN_S: Final = 1.0
"""Each keepalive visits every stream, so more frequent ones are only acknowledged."""
FIELD_OVERHEAD_BYTES: Final = 32
"""RFC 9113 section 6.5.2."""
ORDINARY_HEAD_BYTES: Final = 2048
HEAD_COPIES: Final = 6
"""A forwarded request's fields are also held as parsed values, as lines, serialized, and in the upstream connection's buffers."""


def _copied_bytes(size: int, field_count: int) -> int:
    """The further memory that large headers take while they are forwarded. HPACK lets a client send them in a few bytes."""
    return HEAD_COPIES * max(size + FIELD_OVERHEAD_BYTES * field_count - ORDINARY_HEAD_BYTES, 0)


class ServerStream(Downstream):
    """One request."""

    def __init__(self, session: ServerSession, stream_id: int, ended: bool) -> None:
        super().__init__(session.listener_context)
        self.session = session
        self.stream_id = stream_id
        self.output = StreamTransport(session, stream_id, session.encoder)
        self.transport = self.output
        self.body_complete = ended
        self.exchange: StreamExchange | None = None
        self.head_bytes = 0
        self.unconsumed = 0
        self.window: ReceiveWindow | None = None
        self.alarm: Alarm | None = None
        self.lingers_until = 0.0
        """Set while the rest of an upload is discarded, after its response."""
        self.lingered = 0
        self.inherit(session.origin)

    def begin(self, headers: Received) -> None:
        path = self.path
        started = path.clock()
        try:
            head = self.session.decoder.decode(headers, self.body_complete, path.http)
        except BadMessage as error:
            self._refuse(Failure(error.status, flags.DOWNSTREAM_PROTOCOL_ERROR, error.reason), (b":method", b"HEAD") not in headers)
            return
        self.head_bytes = self.session.decoder.size
        self.session.head_bytes += self.head_bytes
        plan = pipeline.plan_for(self.listener_context, head)
        if plan.plain and answer_hit(self, head, plan, started):
            self.exchange_done(keep=True)
            return
        exchange = StreamExchange(self, head, plan, started, self.output)
        self.exchange = exchange
        pipeline.prepare(exchange)
        if not head.has_body:
            self.body_complete = True
        elif self._refuse_if_too_large(exchange, head.content_length):
            return
        else:
            self.restart_timer()
        pipeline.run(exchange)
        if not exchange.over:
            self._count_copies(self.head_bytes, len(headers))

    def _count_copies(self, size: int, field_count: int) -> None:
        """A sidecar has already counted them for each of its clients. Refusing its streams would fail all of those."""
        if not self.session.from_sidecar and not self.output.closed:
            copied = _copied_bytes(size, field_count)
            self.head_bytes += copied
            self.session.head_bytes += copied

    def _refuse(self, failure: Failure, with_body: bool) -> None:
        path = self.path
        self.session.record_error(failure)
        self.output.write(error_responses.problem(failure, path.agent_id, path.date(path.wall()), keep_alive=True, with_body=with_body))
        self.exchange_done(keep=True)

    def _refuse_if_too_large(self, exchange: StreamExchange, size: int) -> bool:
        limit = self.path.http.body_bytes_max
        if 0 < limit < size:
            exchange.withhold(Failure(413, flags.BODY_TOO_LARGE, f"body of more than {limit} bytes"))
        return exchange.over

    def on_data(self, data: bytes, ended: bool) -> None:
        exchange = self.exchange
        if exchange is not None and len(data) > 0 and not self._refuse_if_too_large(exchange, exchange.body_bytes + len(data)):
            exchange.on_request_body(data)
        elif self.lingers_until > 0.0:
            self.lingered += len(data)
            if ended:
                self.lingers_until = 0.0
            elif self.lingered > LINGER_BYTES_MAX or self.path.clock() > self.lingers_until:
                self._stop_upload()
        if self.reading_paused:
            self.unconsumed += len(data)
        else:
            self.window = self.session.pass_on(self.stream_id, len(data), self.window, ended or self.output.closed)
        if ended and not self.body_complete:
            self.body_complete = True
            if exchange is not None and not exchange.over:
                exchange.on_request_end()
        self.restart_timer()

    def on_trailers(self, headers: Received) -> None:
        try:
            trailers = parse_trailers(headers, self.path.http.head_bytes_max, header_limit(self.path.http.head_bytes_max))
            self._count_trailers(trailers)
            self.request_trailers = [field for field in trailers if field.name not in FORBIDDEN_TRAILERS]
        except BadMessage as error:
            if self.exchange is not None:
                self.exchange.withhold(Failure(error.status, flags.DOWNSTREAM_PROTOCOL_ERROR, error.reason))
        self.on_data(b"", ended=True)

    def _count_trailers(self, trailers: list[Field]) -> None:
        """They are kept for as long as the head. Raises `BadMessage` if the connection has no room for them."""
        limit = self.path.http.heads_bytes_max
        if self.session.head_bytes > limit:
            raise BadMessage(431, f"the headers and trailers of the connection's open streams exceed {limit} bytes")
        size = sum(len(field.line) for field in trailers)
        self.head_bytes += size
        self.session.head_bytes += size
        self._count_copies(size, len(trailers))

    def on_closed(self) -> None:
        self.output.closed = True
        self.charge(0)
        if self.exchange is not None:
            self.exchange.on_client_gone()
        if self.alarm is not None:
            self.path.wheel.release(self.alarm)
        if self.window is not None:
            self.session.release_window(self.window)

    def restart_timer(self) -> None:
        """`body_idle` runs while the stream waits for the client to send or to read."""
        limit_s = LINGER_S if self.lingers_until > 0.0 else self.path.client_timeouts.body_idle
        if limit_s > 0.0 and (self.writing_paused or not (self.body_complete or self.reading_paused)):
            if self.alarm is None:
                self.alarm = Alarm(self._on_deadline)
            self.path.wheel.arm(self.alarm, self.path.clock() + limit_s)
        elif self.alarm is not None:
            self.alarm.deadline = 0.0

    def _stop_upload(self) -> None:
        """RFC 9113 section 8.1."""
        self.lingers_until = 0.0
        if not self.output.truncated:  # that has its own reset
            self.session.reset_when_sent(self.stream_id, NO_ERROR)

    def _on_deadline(self, now: float) -> None:
        if self.lingers_until > 0.0:
            self._stop_upload()
            self.restart_timer()
            return
        exchange = self.exchange
        if exchange is not None and not self.writing_paused:
            exchange.withhold(Failure(408, flags.DOWNSTREAM_TIMEOUT, f"no request body for {self.path.client_timeouts.body_idle:g} s"))
            return
        queued = self.session.queued(self.stream_id)
        if queued and queued != self.unread:  # the client is still reading a large cached response
            self.unread = queued
            self.restart_timer()
            return
        if exchange is not None:
            exchange.flag = flags.DOWNSTREAM_TIMEOUT
        self.output.abort()

    # -- Downstream

    def pinned_connections(self) -> PinnedConnections:
        return self.session.origin.pinned_connections()

    def make_private(self) -> None:
        self.session.origin.make_private()
        self.private = self.session.origin.private

    def is_congested(self) -> bool:
        return not self.session.writable

    def must_pause_upstream(self, written: int) -> bool:
        limit = self.path.buffers.queue_limit(self.path.http.buffer_bytes_max)
        self.session.buffer_bytes_max = limit
        if self.writing_paused and not self.output.closed:
            self.charge((self.charged or limit) + written)  # an HTTP/2 upstream keeps sending until its window is used up
        return self.writing_paused

    def request_body_paused(self, paused: bool) -> None:
        if paused == self.reading_paused:
            return
        self.reading_paused = paused
        if not paused:
            self.window = self.session.pass_on(self.stream_id, self.unconsumed, self.window, self.body_complete or self.output.closed)
            self.session.schedule_flush()
            self.unconsumed = 0
        self.restart_timer()

    def exchange_done(self, keep: bool) -> None:
        exchange = self.exchange
        self.exchange = None
        self.request_body_paused(paused=False)
        if not self.body_complete and not self.output.closed:
            if exchange is not None and not exchange.head.grpc and (exchange.head.content_length > 0 or exchange.status >= 300):
                # curl 7.88 and httpx drop a complete response if a reset interrupts their upload.
                self.lingers_until = self.path.clock() + LINGER_MAX_S
                self.restart_timer()
            else:
                self._stop_upload()
        self.output.close()


class ServerSession(Session):
    """The asyncio protocol that takes over from `origin` when a client sends the HTTP/2 preface."""

    def __init__(self, origin: Downstream) -> None:
        from_sidecar = origin.peer is not None and origin.peer.identity != ""
        super().__init__(
            origin.path.loop, origin.transport, server=True, limits=origin.path.http, budget=origin.path.buffers, shared=from_sidecar
        )
        self.from_sidecar: bool = from_sidecar
        self.origin = origin
        self.listener_context = origin.listener_context
        self.path = origin.path
        self.decoder = RequestDecoder()
        self.encoder = ResponseEncoder()
        self.predates_drain = not origin.path.draining
        """A client that reconnects to a draining agent has nowhere else to go, so it may stay until the listeners close."""
        self.streams: dict[int, ServerStream] = {}
        self.idle_since = origin.path.now
        """Infinite while there are streams."""
        self.head_bytes = 0
        self.last_stream_id = 0
        self.writable = True
        self.draining = False
        self.accepting = True
        self.keepalive_at = 0.0
        self.alarm = Alarm(self._on_deadline)
        self._watch: InboundFlowWatch | None = None
        transport = origin.transport
        if isinstance(transport, TlsTransport) and transport.is_tunnel:
            self._watch = InboundFlowWatch(transport, transport.abort)

    def take_over(self, data: bytes) -> None:
        """`data` begins with the preface."""
        self.path.connections.discard(self.origin)
        self.path.connections.add(self)
        set_protocol(self.transport, self)
        self._arm(self.path.client_timeouts.head)
        self.data_received(data)

    def _arm(self, seconds: float) -> None:
        if seconds > 0.0:
            self.path.wheel.arm(self.alarm, self.path.clock() + seconds)
        else:
            self.alarm.deadline = 0.0

    def record_error(self, failure: Failure) -> None:
        """Count and log input that never became a request."""
        self.listener_context.counters.protocol_errors += 1
        self.path.none.flag(failure.flag)
        self.path.none.record(counters.LOCAL, failure.status, 0.0)
        if self.path.access_log is not None:
            self.path.access_log.record_refused(self.origin.client, failure)

    # -- transport callbacks

    def eof_received(self) -> bool:
        return False

    def pause_writing(self) -> None:
        self.writable = False
        self.origin.charge(int(self.transport.get_write_buffer_size()))

    def resume_writing(self) -> None:
        self.writable = True
        self.origin.charge(0)
        super().resume_writing()

    def connection_lost(self, error: BaseException | None) -> None:
        self.finished = True
        self.estimate.on_reclaimed = None
        if self._watch is not None:
            self._watch.stop()
        self.path.connections.discard(self)
        self.path.limiter.on_closed(self)
        self.path.wheel.release(self.alarm)
        self._close_streams()
        self.origin.connection_lost(error)

    # -- Session

    def is_writable(self) -> bool:
        return self.writable

    def on_settings(self, streams_max: int) -> None:
        if not self.last_stream_id and not self.draining:
            self._arm(self.path.client_timeouts.http2_idle)

    def on_headers(self, stream_id: int, headers: Received, ended: bool) -> None:
        if not self.accepting or self.head_bytes > self.path.http.heads_bytes_max:
            self.reset(stream_id, REFUSED_STREAM)
            return
        self.last_stream_id = stream_id
        self.idle_since = inf
        stream = ServerStream(self, stream_id, ended)
        self.streams[stream_id] = stream
        stream.begin(headers)
        if self.path.draining and self.predates_drain and not self.draining:
            self.loop.call_soon(self.begin_drain)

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
        if stream is not None:
            stream.writing_paused = blocked
            stream.charge(0)
            stream.restart_timer()
            if not blocked and stream.exchange is not None:
                stream.exchange.on_client_writable()

    def on_stream_closed(self, stream_id: int, error_code: int) -> None:
        stream = self.streams.pop(stream_id, None)
        if stream is None:
            return
        self.head_bytes -= stream.head_bytes
        stream.on_closed()
        if not self.streams and not self.draining:
            self._arm(self.path.client_timeouts.http2_idle)
            self.idle_since = self.path.now

    def on_keepalive(self) -> None:
        now = self.path.clock()
        if now - self.keepalive_at < KEEPALIVE_INTERVAL_MIN_S:
            return
        self.keepalive_at = now
        for stream in self.streams.values():
            upstream = stream.exchange.upstream_connection() if stream.exchange is not None else None
            if upstream is not None:
                upstream.on_keepalive(now)

    def on_ping_acknowledged(self) -> None:
        if self.draining:
            self._stop_accepting()

    def on_finished(self, error: str) -> None:
        if error:
            self.record_error(Failure(400, flags.DOWNSTREAM_PROTOCOL_ERROR, error))
        self._close_streams()
        # Closing now would answer a late WINDOW_UPDATE with a TCP reset, which can destroy the end of a response.
        if self.transport.can_write_eof() and not self.transport.is_closing():
            self.transport.write_eof()
        elif error:
            self.transport.close()
        self._arm(LINGER_S)

    # -- closing

    def _close_streams(self) -> None:
        while self.streams:
            self.streams.popitem()[1].on_closed()

    def limit_buffers(self) -> None:
        """The streams' windows and send queues already follow the budget."""

    def reauthorize(self) -> None:
        for stream in list(self.streams.values()):
            if stream.exchange is not None:
                stream.exchange.reauthorize()

    def begin_drain(self) -> None:
        """Ask the client to reconnect, and let its streams finish."""
        if not self.draining and not self.finished:
            self.draining = True
            self._arm(GOAWAY_WAIT_S)
            self.announce_shutdown()

    def _stop_accepting(self) -> None:
        if self.accepting:
            self.accepting = False
            self.send_goaway(self.last_stream_id)

    def _on_deadline(self, now: float) -> None:
        if self.finished or (not self.accepting and not self.streams):
            if self.origin.reads_on():
                self._arm(LINGER_S)
            else:
                self.transport.abort()
        elif self.draining:
            self._arm(LINGER_S)
            self._stop_accepting()
        elif not self.streams:
            self.begin_drain()
