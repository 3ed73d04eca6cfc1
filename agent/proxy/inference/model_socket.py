"""Applies token limits to the Responses API over a WebSocket, where each response is a model call."""

import json

from agent.core.http.fields import Field
from agent.core.http.head import RequestHead, ResponseHead
from agent.core.inference.service import EXPECTED_OUTPUT_MIN, model_service
from agent.core.inference.stats import OTHER, Labels
from agent.core.inference.websocket_frames import POLICY_VIOLATION, Fragment, MessageReader, close_frame, starts_text, text_frame
from agent.proxy.datapath import RoutePolicy
from agent.proxy.exchange import Exchange
from agent.proxy.inference.accounting import Accounting
from agent.proxy.inference.forward import ModelForward
from agent.proxy.sink import Failure, ResponseSink
from agent.proxy.upstream.wire import upstream_wire


def is_limited_socket(head: RequestHead, policy: RoutePolicy) -> bool:
    if head.upgrade.lower() != b"websocket" or head.has_body or not head.path.removesuffix(b"/").endswith(b"/responses"):
        return False
    return any(limiter.counts_tokens for limiter in policy.target.limits)


class ModelSocket(ResponseSink):
    """Reads the server's events as they are relayed. A response that starts while a limit is exhausted closes the socket."""

    def __init__(self, exchange: Exchange, policy: RoutePolicy) -> None:
        self._exchange = exchange
        self._policy = policy
        self._reader = MessageReader()
        self._call: Accounting | None = None
        self._refusal: Failure | None = None

    def start(self) -> None:
        exchange, head = self._exchange, self._exchange.head
        exchange.head = head.with_fields([field for field in head.fields if field.name != b"sec-websocket-extensions"])  # no compression
        wire = upstream_wire(exchange, self._policy, [], False)
        forward = ModelForward(exchange.path, self._policy, self, exchange.head, wire, None, self._on_cancelled)
        exchange.attach(forward)
        forward.start()

    def on_body(self, piece: bytes) -> None:
        if not self._exchange.tunnel:
            self._exchange.on_body(piece)
            return
        may_cut_before = self._reader.is_between_messages and self._call is None
        if may_cut_before and starts_text(piece):
            self._begin_call()
            self._close_if_refused()  # before any of the response reaches the client
        if self._exchange.over:
            return
        self._exchange.on_body(piece)
        for fragment in self._reader.feed(piece):
            self._read(fragment)
        self._close_if_refused()

    def _read(self, fragment: Fragment) -> None:
        call = self._call or self._begin_call()
        meter = call.meter
        assert meter is not None
        # The meter reads server-sent events, which carry the same JSON on one line.
        had_token = meter.has_token
        start = b"data: " if fragment.starts_message else b""
        end = b"\n" if fragment.ends_message else b""
        meter.feed(start + fragment.data.replace(b"\n", b"") + end)
        if meter.has_token and not had_token:
            call.first_token(self._exchange.path.clock(), True)
        call.on_output(meter.estimated_output_tokens())
        if meter.finished or meter.failed:
            self._end_call("stream_error" if meter.failed else "")

    def _begin_call(self) -> Accounting:
        call = self._call = Accounting(self._exchange, Labels("chat", "openai", OTHER))
        call.started = self._exchange.path.clock()
        call.stats = model_service(self._policy.cluster).stats
        call.begin_stream()
        call.reserve(self._policy.target, EXPECTED_OUTPUT_MIN, self._on_reserved)
        return call

    def _on_reserved(self, refusal: Failure | None) -> None:
        if refusal is not None:
            self._refusal = refusal
            self._exchange.path.loop.call_soon(self._close_if_refused)

    def _close_if_refused(self) -> None:
        exchange, refusal = self._exchange, self._refusal
        if refusal is None or exchange.over or not self._reader.is_between_messages:
            return
        error = {"type": "error", "status": 429, "error": {"type": "tokens", "code": "rate_limit_exceeded", "message": refusal.detail}}
        self._end_call("429")
        exchange.cancel_upstream()
        exchange.flag = refusal.flag
        exchange.on_body(text_frame(json.dumps(error).encode()) + close_frame(POLICY_VIOLATION))
        exchange.on_end([])

    def _end_call(self, error: str) -> None:
        call, self._call = self._call, None
        if call is not None:
            call.end(error)

    def _on_cancelled(self) -> None:
        self._end_call("cancelled")

    def on_end(self, trailers: list[Field]) -> None:
        self._end_call("aborted")
        self._exchange.on_end(trailers)

    def on_abort(self, failure: Failure) -> None:
        self._end_call("aborted")
        self._exchange.on_abort(failure)

    # -- passed on unchanged

    def on_informational(self, head: ResponseHead) -> None:
        self._exchange.on_informational(head)

    def on_response(self, head: ResponseHead) -> None:
        self._exchange.on_response(head)

    def on_flush(self) -> None:
        self._exchange.on_flush()

    def on_failed(self, failure: Failure) -> None:
        self._exchange.on_failed(failure)

    def on_request_writable(self) -> None:
        self._exchange.on_request_writable()

    def on_upstream_eof(self) -> None:
        self._exchange.on_upstream_eof()

    def on_tunnel_reset(self) -> None:
        self._exchange.on_tunnel_reset()
