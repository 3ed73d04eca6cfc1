"""An HTTP/1.x client connection: parses requests, starts exchanges and responds in request order."""

import math
from typing import Any

from agent.core.http.body import RequestBody
from agent.core.http.errors import BadMessage
from agent.core.http.head import RequestHead, header_limit, partial_head_error
from agent.proxy import error_responses, flags, pipeline
from agent.proxy.buffer_budget import pause_when_unsent
from agent.proxy.cache.hit import answer_hit
from agent.proxy.downstream import half_close
from agent.proxy.downstream.phases import BUSY, CLOSED, HEAD, IDLE, LINGER, LINGER_BYTES_MAX, LINGER_MAX_S, LINGER_S, ConnectionTimer
from agent.proxy.exchange import Exchange
from agent.proxy.listener_context import ListenerContext, RequestPlan
from agent.proxy.reply import Downstream
from agent.proxy.sink import Failure
from agent.runtime.sockets import original_destination, read_remaining


class ClientConnection(Downstream):
    """asyncio protocol (by duck typing, so that it compiles natively) of one client connection.

    `_read` parses a head and serves a plain cache hit at once. Any other request becomes the one active `Exchange`. Until its
    `exchange_done`, `_read_while_busy` passes on the request's body or tunnel data, and buffers pipelined requests. One timer serves
    whichever timeout applies.
    """

    def __init__(self, listener_context: ListenerContext) -> None:
        super().__init__(listener_context)
        self.timer = ConnectionTimer(self)
        self.state = IDLE
        self.buffer = b""
        """Unparsed input: an incomplete head or pipelined requests."""
        self.exchange: Exchange | None = None
        self.body: RequestBody | None = None
        """The current request's body decoder, or None once the body is complete."""
        self.head_timed = False
        """Whether the timeout for the incoming head has started."""
        self.parsing = False
        self.tunnel = False
        self.lingered = 0
        self.lingers_until = 0.0
        self.blank = False
        """Whether an empty line before the next request has already been ignored."""
        self.eof = False

    # -- the buffer budget

    def limit_buffers(self) -> None:
        self.path.buffers.limit_reads(self.transport)
        upstream = self.exchange.upstream_connection() if self.exchange is not None else None
        if upstream is not None:
            upstream.limit_buffers(self.path.buffers)

    def must_pause_upstream(self, written: int) -> bool:
        if self.writing_paused and self.state != CLOSED:
            self.charge(max(int(self.transport.get_write_buffer_size()), written))  # a partly sent piece stays in memory whole
        return self.writing_paused

    # -- transport callbacks

    def connection_made(self, transport: Any) -> None:
        self.transport = transport
        pause_when_unsent(transport)
        counters = self.listener_context.counters
        counters.accepted += 1
        peer = transport.get_extra_info("peername")
        if isinstance(peer, tuple) and peer:
            self.client = str(peer[0]).encode("ascii", "replace")
        if not self.listener_context.admit():
            counters.refused += 1
            limit = min(self.path.http.connections_max, self.path.limiter.clients_max)
            self._refuse(503, flags.CONNECTIONS_MAX, f"the listener has reached its limit of {limit} connections")
            return
        if self.listener_context.kind == 2 and self.original_destination is None:
            self.original_destination = original_destination(transport.get_extra_info("socket"))
        self.path.connections.add(self)
        if self.path.buffers.exhausted:
            self.limit_buffers()
        if self.path.client_timeouts.keep_alive > 0.0:
            self.path.wheel.arm(self.timer, self.path.clock() + self.path.client_timeouts.keep_alive)

    def connection_lost(self, error: BaseException | None) -> None:
        self.listener_context.counters.open -= 1
        self.path.connections.discard(self)
        self.charge(0)
        if self.reading_paused:
            self.path.paused.discard(self.transport)
        self.path.limiter.release_buffered(self)
        self.path.limiter.on_closed(self)
        self.state = CLOSED
        self.path.wheel.drop(self.timer)
        if self.pinned is not None:
            self.pinned.close()
        if self.private is not None:
            self.private.close()
        exchange = self.exchange
        self.exchange = None
        if exchange is not None:
            if self.tunnel and isinstance(error, OSError):
                exchange.on_tunnel_failed(read_remaining(self.transport), isinstance(error, BrokenPipeError))
            exchange.on_client_gone()

    def eof_received(self) -> bool:
        exchange = self.exchange
        if exchange is not None and self.tunnel:
            exchange.on_tunnel_eof()
            return True
        self.eof = True
        if exchange is None or self.state != BUSY:
            return False
        # A client that has sent its whole request may half-close and still wait for the response.
        return self.body_complete and half_close.on_half_close(self, self.timer, exchange)

    def pause_writing(self) -> None:
        self.writing_paused = True
        limit_s = self.path.client_timeouts.tunnel_idle if self.tunnel else self.path.client_timeouts.body_idle
        if limit_s > 0.0:
            self.path.wheel.arm(self.timer, self.path.clock() + limit_s)

    def resume_writing(self) -> None:
        self.writing_paused = False
        self.charge(0)
        if self.body_complete:
            self.timer.deadline = 0.0
        if self.exchange is not None:
            self.exchange.on_client_writable()
        elif self.state == IDLE:
            self.exchange_done(keep=True)  # continue with pipelined requests

    def data_received(self, data: bytes) -> None:
        if self.state == IDLE:
            self._read(data)
        elif self.state == BUSY:
            self._read_while_busy(data)
        elif self.state == HEAD:
            data = self.buffer + data
            self.buffer = b""
            self.state = IDLE
            if b"\r\n\r\n" in data:
                self.path.limiter.release_buffered(self)
            self._read(data)
        elif self.state == LINGER:
            self.lingered += len(data)
            if self.lingered > LINGER_BYTES_MAX:
                self.transport.abort()
            elif self.path.clock() < self.lingers_until:
                self._limit(LINGER_S)

    # -- heads

    def _read(self, data: bytes) -> None:
        """Process the requests in `data` until one cannot complete synchronously."""
        self.parsing = True
        path = self.path
        http = path.http
        while data and not self.writing_paused:
            started = path.clock()
            head = path.known_head(data)
            if head is not None:
                data = b""
            else:
                if data[:2] == b"\r\n" and not self.blank:
                    data = data[2:]  # RFC 9112 section 2.2: ignore one empty line before a request
                    self.blank = True
                    if not data:
                        break
                end = data.find(b"\r\n\r\n") + 4
                if end < 4:
                    self._incomplete(data)
                    break
                if end > http.head_bytes_max:
                    self._refuse(431, flags.DOWNSTREAM_PROTOCOL_ERROR, f"head of {end} bytes; at most {http.head_bytes_max}")
                    break
                try:
                    head = path.parse_head(data[:end] if end < len(data) else data)
                except BadMessage as error:
                    self._not_http1(data, error)
                    break
                data = data[end:] if end < len(data) else b""
            self.blank = False
            plan = pipeline.plan_for(self.listener_context, head)
            if plan.plain and answer_hit(self, head, plan, started):
                continue
            if not self._begin(head, plan, started, data):
                break
            data = self.buffer
            self.buffer = b""
        self.parsing = False
        if self.state == IDLE:
            if self.writing_paused and data:
                self.buffer = data  # stop serving a client that is not reading its responses
                self.pause_reading()
            elif self.eof:
                self.transport.close()
            else:
                self._limit(self.path.client_timeouts.keep_alive)

    def _not_http1(self, data: bytes, error: BadMessage) -> None:
        """Hand the connection to HTTP/2 if this is its preface, and refuse anything else."""
        if not data.startswith(b"PRI * HTTP/2.0\r\n\r\n"):
            self._refuse(error.status, flags.DOWNSTREAM_PROTOCOL_ERROR, error.reason)
            return
        from agent.proxy.http2.server import ServerSession

        self.state = CLOSED
        self.path.wheel.drop(self.timer)
        ServerSession(self).take_over(data)

    def _incomplete(self, data: bytes) -> None:
        http = self.path.http
        if len(data) > http.head_bytes_max:
            status, part = (414, "request line") if b"\n" not in data and data.count(b" ") < 2 else (431, "head")
            self._refuse(status, flags.DOWNSTREAM_PROTOCOL_ERROR, f"{part} of more than {http.head_bytes_max} bytes")
            return
        problem = partial_head_error(data)
        if problem:
            reason = "the client does not speak HTTP, and there is no destination to relay to; see listen.tcp and application.protocol"
            self.path.connector.log.warning(
                "connection refused", listener=self.listener_context.counters.name, client=self.client.decode(), reason=reason
            )
            self._refuse(400, flags.DOWNSTREAM_PROTOCOL_ERROR, problem)
            return
        if self.eof:
            self.transport.close()
            return
        self.buffer = data
        if self.state != HEAD:
            self.state = HEAD
            if self.timer.deadline == 0.0 or not self.head_timed:
                self._limit(self.path.client_timeouts.head)
                self.head_timed = True  # one timeout covers the whole head, however slowly it arrives
        self.path.limiter.hold(self, len(data), http.heads_bytes_max)

    def _limit(self, seconds: float) -> None:
        """Arm the connection's timeout relative to the latest clock reading. 0 disables it."""
        if seconds > 0.0:
            self.path.wheel.arm(self.timer, self.path.now + seconds)
        else:
            self.timer.deadline = 0.0

    def _begin(self, head: RequestHead, plan: RequestPlan, started: float, rest: bytes) -> bool:
        """Start an exchange; `rest` is the input after the head. Returns True if it has finished and parsing of `buffer` can resume."""
        self.state = BUSY
        self.timer.deadline = 0.0
        self.head_timed = False
        self.body = None
        self.body_complete = True
        self.buffer = rest
        if head.has_body:
            http = self.path.http
            try:
                self.body = RequestBody(head.content_length, http.body_bytes_max, http.head_bytes_max, header_limit(http.head_bytes_max))
            except BadMessage as error:
                self._refuse(error.status, flags.BODY_TOO_LARGE, error.reason)
                return False
            self.body_complete = False
        exchange = Exchange(self, head, plan, started)
        pipeline.prepare(exchange)
        self.exchange = exchange
        if not self.body_complete and rest:
            # Decode the body bytes that arrived with the head first, so that a small request enters the pipeline complete.
            self.buffer = b""
            pieces = self._body_pieces(rest)
            if not self._is_active(exchange):
                return self.state == IDLE
            for piece in pieces or []:
                exchange.on_request_body(piece)
        if not exchange.over:
            pipeline.run(exchange)
        if self._is_active(exchange):
            if not self.body_complete:
                self._limit(self.path.client_timeouts.body_idle)
            elif self.buffer:
                self.path.limiter.hold_back(self)
            return False
        return self.state == IDLE

    def _is_active(self, exchange: Exchange) -> bool:
        """Return whether the exchange is still active. Do not inline this: mypyc would assume that the attribute is unchanged."""
        return self.exchange is exchange

    # -- bodies

    def _read_while_busy(self, data: bytes) -> None:
        exchange = self.exchange
        if self.tunnel:
            if exchange is not None:
                exchange.on_tunnel_data(data)
            return
        if self.body_complete:
            self.buffer = self.buffer + data if self.buffer else data
            self.path.limiter.hold_back(self)
            return
        self.path.clock()
        self._limit(self.path.client_timeouts.body_idle)
        pieces = self._body_pieces(data)
        if exchange is None:
            self.lingered += len(data)
            self.exchange_done(pieces is not None and self.lingered <= LINGER_BYTES_MAX and not self.path.draining)
            if self.body_complete:
                self.lingered = 0
            return
        if pieces is None or not self._is_active(exchange):
            return
        for piece in pieces:
            exchange.on_request_body(piece)
            if not self._is_active(exchange):
                return
        if self.body_complete:
            self.timer.deadline = 0.0
            exchange.on_request_end()

    def _body_pieces(self, data: bytes) -> list[bytes] | None:
        """Decode request body bytes, moving any input after the body to `buffer`. Returns None if the body was rejected."""
        body = self.body
        if body is None:
            return None
        try:
            pieces: list[bytes] = body.feed(data)
        except BadMessage as error:
            self._reject_body(error.status, error.reason)
            return None
        if body.done:
            self.body_complete = True
            self.request_trailers = body.trailers()
            self.buffer = body.rest
            self.body = None
        return pieces

    def _reject_body(self, status: int, reason: str) -> None:
        exchange = self.exchange
        flag = flags.BODY_TOO_LARGE if status == 413 else flags.DOWNSTREAM_PROTOCOL_ERROR
        self.listener_context.counters.protocol_errors += 1
        if exchange is not None:
            exchange.cancel_upstream()
            exchange.fail(Failure(status, flag, reason))

    # -- Downstream

    def exchange_done(self, keep: bool) -> None:
        self.exchange = None
        self.tunnel = False
        if self.state == CLOSED:
            return
        if not keep or (self.eof and not self.buffer):
            self._close_after_response()
            return
        if not self.body_complete:  # the response ended first: discard the rest of the upload before the next request
            self.resume_reading()
            self._limit(self.path.client_timeouts.body_idle or self.path.client_timeouts.keep_alive)
            return
        self.state = IDLE
        self.head_timed = False
        if self.reading_paused:
            self.resume_reading()
        if self.parsing:
            return
        data = self.buffer
        if data:
            self.buffer = b""
            self.path.limiter.release_buffered(self)
            self._read(data)
        else:
            self._limit(self.path.client_timeouts.keep_alive)

    def request_body_paused(self, paused: bool) -> None:
        if paused:
            self.pause_reading()
            self.timer.deadline = 0.0
        elif self.reading_paused:
            self.resume_reading()
            if not self.body_complete and not self.tunnel:
                self.path.clock()
                self._limit(self.path.client_timeouts.body_idle)

    def start_tunnel(self) -> None:
        self.tunnel = True
        self.timer.deadline = 0.0
        if self.buffer:
            data = self.buffer
            self.buffer = b""
            self.path.limiter.release_buffered(self)
            if self.exchange is not None:
                self.exchange.on_tunnel_data(data)

    # -- closing

    def _close_after_response(self) -> None:
        self.state = LINGER
        self.path.limiter.release_buffered(self)
        rest = self.buffer
        self.buffer = b""
        if self.eof or (self.body_complete and not rest):
            if not self.writing_paused:  # otherwise the current timeout keeps running
                self.timer.deadline = 0.0
            self.transport.close()
            return
        self.resume_reading()
        if self.transport.can_write_eof() and not self.transport.is_closing():
            self.transport.write_eof()
        self.lingers_until = self.path.clock() + LINGER_MAX_S
        self._limit(LINGER_S)

    def _refuse(self, status: int, flag: str, reason: str) -> None:
        """Send an error for input that cannot become a request, then close."""
        self.listener_context.counters.protocol_errors += 1
        path = self.path
        path.none.flag(flag)
        path.none.record(6, status, 0.0)
        failure = Failure(status, flag, reason)
        self.transport.write(error_responses.problem(failure, path.agent_id, path.date(path.wall()), keep_alive=False))
        if path.access_log is not None:
            path.access_log.record_refused(self.client, failure)
        self.body_complete = False
        self._close_after_response()

    def on_deadline(self, now: float) -> None:
        timeouts = self.path.client_timeouts
        exchange = self.exchange
        if self.state == HEAD:
            self._refuse(408, flags.DOWNSTREAM_TIMEOUT, f"no complete request head within {timeouts.head:g} s")
        elif self.state == BUSY and exchange is not None:
            if self.writing_paused:
                if self.eof and timeouts.body_idle == 0.0:
                    return  # the half-close probe's timer: the pending write now shows whether the client has left
                exchange.flag = flags.DOWNSTREAM_TIMEOUT
                self.transport.abort()
            elif not self.body_complete:
                exchange.cancel_upstream()
                exchange.fail(Failure(408, flags.DOWNSTREAM_TIMEOUT, f"no request body data for {timeouts.body_idle:g} s"))
            elif self.eof:
                half_close.probe(self, self.timer, exchange, now)
        elif self.reads_on():
            self._limit(timeouts.body_idle)
        elif self.state == LINGER or self.unread > 0:
            self.transport.abort()
        else:
            self.transport.close()

    def shed_connection(self, reason: str) -> None:
        """Shed this connection, because buffered request data exceeds the shared limit."""
        if self.exchange is not None:
            self.exchange.flag = flags.DOWNSTREAM_TIMEOUT
            self.transport.abort()
        else:
            self._refuse(408, flags.DOWNSTREAM_TIMEOUT, reason)

    @property
    def idle_since(self) -> float:
        if self.state == HEAD:
            return self.timer.running_since(self.path.client_timeouts.head)
        return self.timer.running_since(self.path.client_timeouts.keep_alive) if self.state == IDLE and not self.buffer else math.inf

    def reauthorize(self) -> None:
        if self.exchange is not None:
            self.exchange.reauthorize()

    def begin_drain(self) -> None:
        """Close an idle connection now. A busy one closes after its current response."""
        if self.state == IDLE and not self.buffer:
            self.transport.close()
