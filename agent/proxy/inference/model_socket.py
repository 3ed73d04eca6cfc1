"""Routes a WebSocket to a model API by its model, and applies token limits to it. Each response on it is a model call."""

import json
from typing import Final

from agent.core.http.fields import Field
from agent.core.http.head import RequestHead, ResponseHead
from agent.proxy.callers import first_destination
from agent.proxy.datapath import RoutePolicy
from agent.proxy.exchange import Exchange
from agent.proxy.inference.accounting import UNREAD_TOKENS_MIN, Accounting, has_token_limit
from agent.proxy.inference.adapted_request import rename_model_in_target
from agent.proxy.inference.core.credentials import response_without_cookies
from agent.proxy.inference.core.service import EXPECTED_OUTPUT_MIN, model_service, service_for
from agent.proxy.inference.core.socket_events import Message, Role, labels_of, model_in_query, with_model_in_query
from agent.proxy.inference.core.websocket_frames import POLICY_VIOLATION, MessageReader, close_frame, text_frame
from agent.proxy.inference.forward import ModelForward
from agent.proxy.routing.table import RouteTarget
from agent.proxy.sink import Failure, ResponseSink
from agent.proxy.upstream.wire import upstream_wire

OPEN_CALLS_MAX: Final = 256
"""Beyond this, the oldest is settled without its usage."""


def _routed_service(head: RequestHead, policy: RoutePolicy) -> str:
    """The other service that `models` assigns to the handshake's model, or an empty string."""
    config, model = policy.cluster.service.model_api, model_in_query(head.target)
    name = service_for(config, model) if config is not None and model else ""
    return name if name != policy.cluster.name else ""


def is_model_socket(head: RequestHead, policy: RoutePolicy) -> bool:
    if b"websocket" not in head.upgrade.lower() or head.has_body or policy.shards is not None:
        return False
    return has_token_limit(policy.target) or _routed_service(head, policy) != ""


class ModelSocket(ResponseSink):
    """Reads the server's events as they are relayed. A response that starts while a limit is exhausted closes the socket.

    Responses may overlap. Each holds tokens from its first event, and each final event settles the oldest hold. Messages of an unknown API
    form one call for every `UNREAD_TOKENS_MIN` that they are estimated to hold.
    """

    def __init__(self, exchange: Exchange, policy: RoutePolicy) -> None:
        self._exchange = exchange
        self._destination = exchange.destination or first_destination(exchange, policy)
        self._labels = labels_of(exchange.head.target)
        self._limited: list[RouteTarget] = []
        self._client_head = exchange.head
        self._reader = MessageReader()
        self._message = Message()
        self._calls: list[Accounting] = []
        """Oldest first."""
        self._refusal: Failure | None = None

    def start(self) -> None:
        exchange = self._exchange
        refusal = self._route()
        if refusal is not None:
            exchange.on_failed(refusal)
            return
        if self._limited:  # compressed messages could not be read
            exchange.head = exchange.head.with_fields(
                [field for field in exchange.head.fields if field.name != b"sec-websocket-extensions"]
            )
            exchange.head.upgrade = b"websocket"  # nor could another protocol that the client offers
        policy = self._destination.policy
        wire = upstream_wire(exchange, policy, [], strip_conditionals=False)
        forward = ModelForward(exchange.path, policy, self, exchange.head, wire, None, self._on_cancelled)
        exchange.attach(forward)
        forward.start()

    def _route(self) -> Failure | None:
        destination = self._destination
        targets = [destination.policy.target]
        name = _routed_service(self._exchange.head, destination.policy)
        if name:
            destination = self._destination = destination.move_to(name, inherits=False)
            refusal = self._exchange.go_to(destination)
            if refusal is not None:
                return refusal
            targets.append(destination.policy.target)
            config = destination.policy.cluster.service.model_api
            if config is not None and config.model:
                rename_model_in_target(self._exchange, config.model, with_model_in_query)
                self._labels = labels_of(with_model_in_query(self._client_head.target, config.model))
        self._limited = [target for target in targets if has_token_limit(target)]
        return None

    def on_response(self, head: ResponseHead) -> None:
        self._exchange.on_response(response_without_cookies(head) if self._destination.drops_credentials else head)

    def on_body(self, piece: bytes) -> None:
        if not self._exchange.tunnel or not self._limited:
            self._exchange.on_body(piece)
            return
        boundary = 0 if self._reader.is_between_messages else -1
        for fragment in self._reader.feed(piece):
            self._message.feed(fragment.data)
            if not fragment.ends_message:
                continue
            self._read(self._message)
            self._message = Message()
            if self._refusal is not None:  # the client gets this message only if it already has a part
                admitted = piece[: boundary if boundary >= 0 else fragment.end]
                if admitted:
                    self._exchange.on_body(admitted)
                self._close(self._refusal)
                return
            boundary = fragment.end
        self._exchange.on_body(piece)

    def _read(self, message: Message) -> None:
        role = message.role(self._labels)
        if role is Role.ERROR:
            role = Role.ENDS if self._client_head.path.rstrip(b"/").endswith(b"/responses") else Role.NONE
        if role is Role.NONE:
            return
        is_new = role is Role.STARTS or role is Role.WHOLE_CALL or not self._calls
        call = self._begin_call() if is_new else self._calls[0]
        if is_new and self._refusal is not None:
            return
        meter = call.meter
        assert meter is not None
        had_token = meter.has_token
        meter.read_message(message.start, message.event, message.size)
        if meter.has_token and not had_token:
            call.first_token(self._exchange.path.clock(), streaming=True)
        if role is Role.UNREAD:
            is_over = meter.output_tokens is not None or meter.estimated_tokens_of_any_api() >= UNREAD_TOKENS_MIN
        else:
            is_over = role is Role.ENDS or role is Role.WHOLE_CALL
            call.on_output(meter.estimated_output_tokens())
        if is_over:
            self._settle(call, "stream_error" if meter.failed else "")

    def _begin_call(self) -> Accounting:
        if len(self._calls) >= OPEN_CALLS_MAX:
            self._settle(self._calls[0], "aborted")
        call = Accounting(self._exchange, self._labels)
        self._calls.append(call)
        call.started = self._exchange.path.clock()
        call.stats = model_service(self._destination.policy.cluster).stats
        call.begin_stream()
        for target in self._limited:
            call.reserve(target, EXPECTED_OUTPUT_MIN, self._on_reserved)
        return call

    def _on_reserved(self, refusal: Failure | None) -> None:
        if refusal is not None:
            self._refusal = refusal
            self._exchange.path.loop.call_soon(self._close_if_refused)

    def _close_if_refused(self) -> None:
        if self._refusal is not None and self._reader.is_between_messages:
            self._close(self._refusal)

    def _close(self, refusal: Failure) -> None:
        exchange = self._exchange
        if exchange.over:
            return
        error = {"type": "error", "status": 429, "error": {"type": "tokens", "code": "rate_limit_exceeded", "message": refusal.detail}}
        self._settle_all("429")
        exchange.cancel_upstream()
        exchange.flag = refusal.flag
        exchange.on_body(text_frame(json.dumps(error).encode()) + close_frame(POLICY_VIOLATION))
        exchange.on_end([])

    def _settle(self, call: Accounting, error: str) -> None:
        self._calls.remove(call)
        call.end(error)

    def _settle_all(self, error: str) -> None:
        while self._calls:
            self._settle(self._calls[0], error)

    def _on_cancelled(self) -> None:
        self._settle_all("cancelled")

    def on_end(self, trailers: list[Field]) -> None:
        self._settle_all("aborted")
        self._exchange.on_end(trailers)

    def on_abort(self, failure: Failure) -> None:
        self._settle_all("aborted")
        self._exchange.on_abort(failure)

    # -- passed on unchanged

    def on_informational(self, head: ResponseHead) -> None:
        self._exchange.on_informational(head)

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
