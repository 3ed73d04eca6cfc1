"""An API client connection: parses pipelined requests and writes responses in order, without tasks or awaits."""

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from agent.core.http.body import RequestBody
from agent.core.http.errors import BadMessage
from agent.core.http.head import partial_head_error
from agent.runtime.api import wire
from agent.runtime.api.admission import KERNEL_UNSENT_BYTES, BodyAdmission, DeferredRead, UnreadOutput, busy
from agent.runtime.api.call import Call, ResponseWriter, run_handler
from agent.runtime.api.errors import ApiError
from agent.runtime.api.plan import CallPlan, Route
from agent.runtime.api.stream import Stream
from agent.runtime.byte_budget import SMALL_REQUEST_BYTES, Use
from agent.runtime.sockets import limit_unsent
from agent.runtime.timer_wheel import Alarm

if TYPE_CHECKING:
    from agent.runtime.api.server import ApiServer

LINGER_S: Final = 2.0
LINGER_BYTES_MAX: Final = 4_194_304
"""Maximum input discarded during a lingering close. Closing with unread input would send a reset, which can destroy the response (RFC 9112
section 9.6).
"""
HEADERS_MAX: Final = 64
PROGRESS_BYTES: Final = 128 * 1024
"""On a route for large bodies, each further part of this size restarts the request's timeout."""
CONTINUE: Final = b"HTTP/1.1 100 Continue\r\n\r\n"
HEAD_BYTES_MAX: Final = 16_384
"""The request line and headers. Larger requests get 431."""


class ApiConnection(ResponseWriter):
    """asyncio protocol, by duck typing.

    `_read` parses requests, and `_begin` starts a `Call` for each. Calls may finish in any order, and `advance` writes their responses in
    the order of the requests. Reading pauses while the pipeline or the write buffer is full, or a body waits for room in the byte
    budget. A call that becomes a stream takes over the connection. One alarm serves whichever timeout applies.
    """

    def __init__(self, api: ApiServer) -> None:
        super().__init__(api.stats)
        self.alarm = Alarm(self.on_deadline)
        self.api = api
        self.conceal = api.conceal
        self._response_fields = api.response_fields
        self.transport: Any = None
        self.calls: deque[Call] = deque()
        """Pending calls in request order."""
        self._buffer = b""
        self._plan: CallPlan | None = None
        """The plan of the request whose body is being received."""
        self._body: RequestBody | None = None
        self._pieces: list[bytes] = []
        self._received_bytes = 0
        """Of the body, on a route for large bodies. Otherwise -1."""
        self._admission: BodyAdmission | None = None
        """Of the next request's body, unless that is small."""
        self._unread: UnreadOutput | None = None
        self._last = False
        """No further request is read."""
        self._paused = False
        self._writing_paused = False
        """Whether writing is paused because the client is not reading."""
        self._reading = False
        self._eof = False
        self._blank = False
        """Whether an empty line before the next request has already been ignored."""
        self._timed = False
        """Whether the timeout for the incoming request has started."""
        self._lingered = -1
        self._unsent_bytes = 0
        """At the last deadline. A client that is still reading gets more time."""
        self._stream: Stream | None = None

    # -- transport callbacks

    def connection_made(self, transport: Any) -> None:
        self.transport = transport
        api = self.api
        api.connections.add(self)
        if len(api.connections) > api.config.connections_max:
            self._refuse(ApiError(503, "busy", f"the API has reached its limit of {api.config.connections_max} connections", "no"))
        else:
            limit_unsent(transport, KERNEL_UNSENT_BYTES)
            self._limit(api.keep_alive_s)

    def connection_lost(self, error: BaseException | None) -> None:
        self.disconnected = True
        self._drop_body()
        self._forget_unread()
        self.api.forget(self)
        self.api.wheel.release(self.alarm)
        stream, self._stream = self._stream, None
        if stream is not None:
            stream.on_gone()
        calls, self.calls = self.calls, deque()
        for call in calls:
            call.release_claims()
            if call.on_gone is not None:
                call.on_gone()
            elif call.stream is not None and call.stream is not stream:
                call.stream.on_gone()

    def eof_received(self) -> bool:
        """Allow a half-closed client to wait for its responses. EOF during a watch or a blocking wait counts as a disconnect."""
        self._last = self._eof = True
        return bool(self.calls) and self._lingered < 0 and not any(call.stream or call.on_gone for call in self.calls)

    def pause_writing(self) -> None:
        self._writing_paused = True
        if self._unread is None and not self.disconnected:
            self._unread = UnreadOutput(self.api.budget, self._response_use(), self.api.loop, self.transport)
        if self._stream is not None:
            self._stream.on_writable(writable=False)
        else:
            self._limit(self.api.config.watch_stall)
            self._pause()

    def resume_writing(self) -> None:
        self._writing_paused = False
        self._unsent_bytes = 0
        self._forget_unread()
        if self._stream is not None:
            self._stream.on_writable(writable=True)
        else:
            self._resume()

    def _forget_unread(self) -> None:
        if self._unread is not None:
            self._unread.close()
            self._unread = None

    def data_received(self, data: bytes) -> None:
        if not (self.calls or self._buffer or self._last or self._writing_paused) and self._body is None:
            plan = self.api.known.get(data)
            if plan is not None:  # fast path: a complete, memoized request on an idle connection
                self._begin(plan, b"")
                return
        if self._stream is not None:
            self._stream.on_data(data)
        elif self._last:
            self._drop(data)
        else:
            if self._buffer:
                data = self._buffer + data
                self._buffer = b""
            self._read(data)

    # -- requests

    def _read(self, data: bytes) -> None:
        """Process the requests in `data` until one is incomplete or the pipeline is full."""
        api = self.api
        self._reading = True
        while data and not self._last:
            if self._body is not None:
                data = self._read_body(data)
                continue
            if len(self.calls) >= api.pipeline_max or self._writing_paused:
                self._buffer = data
                self._pause()
                break
            if data[:2] == b"\r\n" and not self._blank:
                data = data[2:]  # RFC 9112 section 2.2: ignore one empty line before a request
                self._blank = True
                continue
            end = data.find(b"\r\n\r\n") + 4
            if end < 4 or end > HEAD_BYTES_MAX:
                self._unfinished(data, end)
                break
            try:
                plan = api.plan(data[:end])
            except BadMessage as found:
                self._refuse(ApiError(found.status, "bad_request", found.reason, "no"))
                break
            except ApiError as error:  # a separate name, because mypyc allows one type per variable
                self._refuse(error, api.route_of_head(data[:end]))
                break
            sender = plan.sender
            length = sender.head.content_length
            if sender.has_body and not 0 < length <= SMALL_REQUEST_BYTES and self._must_wait(plan, len(data)):
                self._buffer = data
                self._pause()
                break
            data = data[end:] if end < len(data) else b""
            if not sender.has_body:
                self._begin(plan, b"")
            elif 0 < length <= len(data) and length <= api.config.body_bytes_max:
                body = data[:length]
                data = data[length:] if length < len(data) else b""
                self._begin(plan, body)
            else:
                self._expect_body(plan, data)
        self._reading = False
        if not self.disconnected:
            self._update_timeout()

    def _update_timeout(self) -> None:
        """Set the timeout for the connection's current state."""
        if self.calls and self._body is None and not self._buffer:
            if not self._writing_paused:
                self.alarm.deadline = 0.0
        elif not self.calls and self._lingered < 0 and self._body is None and not self._buffer and self._stream is None:
            self._limit(self.api.keep_alive_s)

    def _unfinished(self, data: bytes, end: int) -> None:
        """Handle an incomplete or oversized head."""
        limit = HEAD_BYTES_MAX
        if end > limit or len(data) > limit:
            self._refuse(ApiError(431, "too_large", f"a head of more than {limit} bytes", "no"))
            return
        problem = partial_head_error(data)
        if problem:
            self._refuse(ApiError(400, "bad_request", problem, "no"))
            return
        self._buffer = data
        self._start_request_timeout()

    def _start_request_timeout(self) -> None:
        """Start the timeout that covers the whole request, however slowly it arrives."""
        if not self._timed:
            self._timed = True
            self._limit(self.api.config.head_timeout)

    def _must_wait(self, plan: CallPlan, buffered_bytes: int) -> bool:
        """Reserve room for a request's body. Half of the request's timeout remains for its handler."""
        if self._admission is None:
            self._admission = BodyAdmission(self.api.budget, self.api.loop, self._on_wait_over)
            ordinary_max = self.api.config.body_bytes_max
            head, endpoint = plan.sender.head, plan.route.endpoint
            allows_large = endpoint is not None and endpoint.body_bytes_max > ordinary_max
            size = ordinary_max if head.chunked else head.content_length
            use = Use.REQUEST if self.conceal is None else Use.BROWSER_REQUEST
            if size > ordinary_max or (allows_large and head.chunked):
                use, size = Use.LARGE_REQUEST, 0  # it may take minutes to arrive, so it counts only as it does
            elif allows_large:
                use = Use.LONG_REQUEST
            self._admission.reserve(use, size, buffered_bytes, plan.timeout_s / 2)
        return self._admission.is_waiting

    def _is_waiting(self) -> bool:
        return self._admission is not None and self._admission.is_waiting

    def _on_wait_over(self) -> None:
        self._timed = False
        self._resume()

    def _drop_body(self) -> None:
        self._body = None
        self._pieces = []
        if self._admission is not None:
            self._admission.close()
            self._admission = None

    def _expect_body(self, plan: CallPlan, rest: bytes) -> None:
        limit = self.api.config.body_bytes_max
        self._received_bytes = -1
        if plan.route.endpoint is not None and plan.route.endpoint.body_bytes_max > limit:
            limit = max(limit, min(plan.route.endpoint.body_bytes_max, self.api.budget.bytes_max))
            self._received_bytes = 0
        head = plan.sender.head
        try:
            self._body = RequestBody(head.content_length if not head.chunked else -1, limit, 4_096, HEADERS_MAX)
        except BadMessage as error:
            self._refuse(ApiError(error.status, "too_large", error.reason, "no"), plan.route)
            return
        self._plan = plan
        if self._admission is not None:
            self._admission.expect_more()
        self._start_request_timeout()
        if not rest and not self.calls and head.minor == 1 and (head.get(b"expect") or b"").lower() == b"100-continue":
            self.transport.write(CONTINUE)

    def _read_body(self, data: bytes) -> bytes:
        body = self._body
        assert body is not None
        try:
            self._pieces.extend(body.feed(data))
        except BadMessage as error:
            self._refuse(ApiError(error.status, "bad_request" if error.status == 400 else "too_large", error.reason, "no"))
            return b""
        self._account_for(len(data) - len(body.rest) if body.done else len(data))
        if not body.done:
            return b""
        whole = b"".join(self._pieces)
        plan = self._plan
        assert plan is not None
        self._body = self._plan = None
        self._pieces = []
        self._begin(plan, whole)
        return body.rest

    def _account_for(self, size: int) -> None:
        before = self._received_bytes
        if before >= 0:
            self._received_bytes += size
            if self._received_bytes // PROGRESS_BYTES > before // PROGRESS_BYTES:
                self._limit(self.api.config.head_timeout)
        if self._admission is not None:
            self._admission.on_received(size)
            if self._admission.is_refused:
                self._pieces = []

    def _begin(self, plan: CallPlan, body: bytes) -> None:
        admission = self._admission
        if admission is not None and admission.is_refused:
            self._refuse(busy(), plan.route)
            return
        self._blank = self._timed = False
        keep = plan.sender.keep_alive
        if not keep:
            self._last = True
        call = Call(self, plan, body, keep)
        if admission is not None:
            self._admission = None
            call.body_claim = admission.finish(len(body))
        self.calls.append(call)
        route = plan.route
        route.count += 1
        if isinstance(route.error, ApiError):
            call.fail(route.error)
            return
        handler = route.handler
        assert handler is not None
        try:
            guard = self.api.guard
            if (guard is None or guard.admit(call)) and not (plan.deferred_bytes and self._defer_repeated_read(call)):
                handler(route.owner, call)
        except ApiError as error:
            call.fail(error)

    # -- responses

    def admit_response(self, call: Call, size: int) -> bool:
        """A read's response that has no room is discarded, and made again when there is. That of a write must be sent."""
        if self.disconnected or self._lingered >= 0:
            return True
        budget, use = self.api.budget, self._response_use()
        endpoint = call.plan.route.endpoint
        if call.response_claim is not None and call.response_claim.is_granted:
            call.response_claim.resize(size)
        elif endpoint is None or not endpoint.is_read or budget.has_room(use, size) or self._blocks_responses(call):
            call.response_claim = budget.take(use, size)
        else:
            call.plan.deferred_bytes = size
            self._defer(call, size)
            return False
        return True

    def _defer(self, call: Call, size: int) -> None:
        read = DeferredRead(self.api.budget, call.plan.timeout_s, partial(run_handler, call), partial(call.fail, busy()))
        claim = call.response_claim = read.wait(self._response_use(), size, self.user)
        if self.user:
            call.on_gone = claim.release  # the gateway ends a watch this way when its token expires or is revoked

    def _defer_repeated_read(self, call: Call) -> bool:
        """While the same read waits, this one's response would only be made to be discarded."""
        plan = call.plan
        if self.api.budget.has_room(Use.RESPONSE, plan.deferred_bytes):
            plan.deferred_bytes = 0
            return False
        self._defer(call, plan.deferred_bytes)
        return True

    def _response_use(self) -> Use:
        return Use.RESPONSE if self.conceal is None else Use.BROWSER_RESPONSE

    def _blocks_responses(self, call: Call) -> bool:
        """Whether later responses, which cannot be sent before this call's, hold room."""
        is_later = False
        for other in self.calls:
            if is_later and other.response_claim is not None and other.response_claim.is_granted:
                return True
            is_later = is_later or other is call
        return False

    def advance(self) -> None:
        """Write the responses that are ready, in request order."""
        calls = self.calls
        while calls:
            call = calls[0]
            if call.output is not None:
                calls.popleft()
                if self.disconnected:
                    call.release_claims()
                    continue
                if self._response_fields is None:
                    self.transport.write(call.output)
                else:
                    self.transport.write(call.output.replace(b"\r\n", b"\r\n" + self._response_fields(call), 1))
                if self._unread is not None:
                    self._unread.update(len(call.output))
                call.release_claims()
                if not call.keep:
                    self._close()
                    return
            elif call.stream is not None:
                if not self.disconnected and self._stream is None:
                    self._last = True
                    self._buffer = b""
                    self.alarm.deadline = 0.0
                    self._stream = call.stream
                    call.stream.begin(self.transport)
                return
            else:
                return
        if self.disconnected or self._reading:
            return
        if self._last:
            self._close()
        elif self._paused:
            self._resume()
        else:
            self._update_timeout()

    def _pause(self) -> None:
        if not self._paused and not self.disconnected:
            self._paused = True
            self.transport.pause_reading()

    def _resume(self) -> None:
        """Resume reading if the pipeline and write buffer have room."""
        if self.disconnected or self._writing_paused or self._last or len(self.calls) >= self.api.pipeline_max:
            return
        if self._is_waiting():
            return
        if self._paused:
            self._paused = False
            self.transport.resume_reading()
        data, self._buffer = self._buffer, b""
        self._read(data)

    # -- closing

    def _refuse(self, error: ApiError, route: Route | None = None) -> None:
        """Queue an error for invalid input behind the earlier responses, then close."""
        self._last = True
        self._buffer = b""
        self._drop_body()
        counts = self.api.stats.errors
        counts[error.code] = counts.get(error.code, 0) + 1
        call = Call(self, self.api.no_plan, b"", keep=False)
        body = error.document() if route is None else route.error_body(error)
        fields = b"Retry-After: 2\r\n" if error.status == 429 else b""
        call.output = wire.response(error.status, wire.JSON, wire.to_json(body), fields, keep=False)
        self.calls.append(call)
        self.advance()

    def _close(self) -> None:
        """Stop writing and begin a lingering close."""
        if self._lingered >= 0 or self.disconnected:
            return
        self._last = True
        self._lingered = 0
        self._drop_body()
        for call in self.calls:
            call.release_claims()
        self.calls.clear()
        if self._paused:
            self._paused = False
            self.transport.resume_reading()
        if not self._eof and self.transport.can_write_eof() and not self.transport.is_closing():
            self.transport.write_eof()
            self._limit(LINGER_S)
        else:
            self.transport.close()

    def _drop(self, data: bytes) -> None:
        if self._lingered >= 0:
            self._lingered += len(data)
            if self._lingered > LINGER_BYTES_MAX:
                self.transport.abort()

    def _limit(self, seconds: float) -> None:
        self.api.wheel.arm(self.alarm, self.api.loop.time() + seconds)

    def on_deadline(self, now: float) -> None:
        if self._writing_paused or self._lingered >= 0:
            self._abort_unless_reading()
        elif self._is_waiting():
            return  # the wait has its own limit
        elif self._buffer or self._body is not None:
            if self.calls:
                # Discard the timed-out partial request, but finish the pending calls first.
                self._last = True
                self._buffer = b""
                self._drop_body()
            else:
                self._refuse(ApiError(408, "timeout", f"no complete request within {self.api.config.head_timeout:g} s", "no"))
        elif not self.calls:
            self.transport.close()

    def _abort_unless_reading(self) -> None:
        unsent_bytes: int = self.transport.get_write_buffer_size()
        if unsent_bytes in (0, self._unsent_bytes):
            self.transport.abort()
        else:
            self._unsent_bytes = unsent_bytes
            self._limit(self.api.config.watch_stall)

    def end(self) -> None:
        """Shut down gracefully: end any stream and still send pending responses."""
        self._last = True
        if self._stream is not None:
            self._stream.end()
        elif not self.calls:
            self._close()
