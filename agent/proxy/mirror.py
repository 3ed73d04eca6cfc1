"""Sends mirror requests of plugins and routes through normal forwarding and discards the responses."""

from functools import partial
from typing import Any, Final

from agent.core.http.errors import BadMessage
from agent.core.http.fields import Field, make_field
from agent.core.http.head import RequestHead, ResponseHead, parse_request_head
from agent.hooks import Headers, header_pairs
from agent.proxy import flags
from agent.proxy.body_tap import BodyTap
from agent.proxy.datapath import DataPath
from agent.proxy.destination import Destination, Origin, take_limits
from agent.proxy.exchange import Exchange
from agent.proxy.http.forwarding import request_prefix
from agent.proxy.http.grpc import is_grpc
from agent.proxy.inference.core.text_size import BYTES_PER_TOKEN, text_size
from agent.proxy.inference.core.token_use import may_use_tokens
from agent.proxy.plugins.changes import Decision
from agent.proxy.routing.config import RouteMirror
from agent.proxy.routing.ratelimit import NO_HOLD, Limiter
from agent.proxy.sink import Failure, ResponseSink
from agent.proxy.upstream.forward import Forward
from agent.proxy.upstream.private_pools import PrivatePools, authenticates_connection

MIRRORS_MAX: Final = 256
"""Maximum mirror requests in flight."""
MIRROR_BYTES_MAX: Final = 16_777_216
"""Maximum total body bytes of mirror requests in flight."""
DEADLINE_S: Final = 60.0
"""Applies unless `timeouts.request` is set: no client waits for these requests, so none would ever cancel them."""
PRIORITY: Final = 9
"""The lowest priority, so mirror requests are shed first."""
ROUTE_BODY_BYTES_MAX: Final = 1_048_576
_NOT_COPIED: Final = frozenset(
    {b"connection", b"content-length", b"transfer-encoding", b"upgrade", b"expect", b"te", b"http2-settings", b"host"}
)


def copy_request(exchange: Exchange, first: Destination, served: Destination, mirrors: tuple[RouteMirror, ...]) -> None:
    """Pass an admitted request to these mirrors, and its body to the plugins that want it."""
    path = exchange.path
    services = [one.service for one in mirrors if path.random_u32() < one.share * 4_294_967_296.0]
    if exchange.head.get(b"upgrade") is not None:
        services = []
    limits: list[int] = [limit for _, limit in first.decision.wants]
    if services:
        limits.append(ROUTE_BODY_BYTES_MAX)
    if not limits:
        return
    source = Destination(first.origin, first.policy)
    source.credentials_for = served.credentials_for or first.policy.cluster
    deliver: Any = partial(_deliver, exchange, source, services)
    if served.policy.reads_prompts:  # the service that the body's model selects may yet refuse it
        deliver = partial(path.loop.call_soon, deliver)
    tap = BodyTap(path.plugins.copies, max(limits), deliver)
    for piece in exchange.held_body:
        tap.add(piece)
    if exchange.connection.body_complete:
        tap.end()
    else:
        exchange.body_copy = tap


def _deliver(exchange: Exchange, source: Destination, services: list[str], body: bytes | None, size: int) -> None:
    if exchange.after_limits is not None:
        exchange.after_limits.append(partial(_deliver, exchange, source, services, body, size))
        return
    if exchange.flag in (flags.RATE_LIMITED, flags.PLUGIN, flags.DENIED, flags.BODY_TOO_LARGE):
        return
    exchange.path.plugins.request_body(source.decision, body, size, partial(send_for_plugin, exchange.path, source))
    if body is None or size > ROUTE_BODY_BYTES_MAX:
        return
    head: RequestHead = source.decision.head
    copy = _head_of(head.method, head.target, head.authority, head.fields, body)
    if copy is not None:
        for service in services:
            _send(_move_copy(source, copy, service, inherits=True), source.policy.target.limits, body)


def send_for_plugin(
    path: DataPath, source: Destination | None, service: str, method: str, target: str, headers: Headers, body: bytes
) -> bool:
    """Start a plugin's own request, or its copy of the request at `source`. Returns False if it is not sent."""
    head = plugin_head(service, method, target, headers, body)
    if head is None or service not in path.table.services:
        return False
    destination = own_destination(path, service, head) if source is None else _move_copy(source, head, service, inherits=False)
    return destination is not None and _send(destination, [], body)


def plugin_head(service: str, method: str, target: str, headers: Headers, body: bytes) -> RequestHead | None:
    """Build the head of a request that a plugin makes. Returns None if it is invalid."""
    try:
        fields = [make_field(name.encode("latin-1"), value.encode("latin-1")) for name, value in header_pairs(headers)]
        hosts = [field.value for field in fields if field.name == b"host"]
        host = hosts[0] if hosts else service.encode("latin-1")
        return _head_of(method.encode("latin-1"), target.encode("latin-1"), host, fields, body)
    except BadMessage, UnicodeEncodeError:
        return None


def own_destination(path: DataPath, service: str, head: RequestHead) -> Destination | None:
    """Return the destination of a request that is made for no client, or None if the service is unknown."""
    routes = path.table.services.get(service)
    if routes is None:
        return None
    return Destination(Origin(path, Decision(head), b"", b""), path.policy_for(routes.default, service))


def _head_of(method: bytes, target: bytes, host: bytes, fields: list[Field], body: bytes) -> RequestHead | None:
    """Build the head of a request with a complete body. Returns None if it is invalid."""
    lines = [b"%b %b HTTP/1.1" % (method, target), b"Host: " + host]
    if b"\r" in lines[0] or method == b"CONNECT":
        return None
    lines.extend([field.line for field in fields if field.name not in _NOT_COPIED])
    if body or method in (b"POST", b"PUT", b"PATCH"):
        lines.append(b"Content-Length: %d" % len(body))
    try:
        return parse_request_head(b"\r\n".join(lines) + b"\r\n\r\n")
    except BadMessage:
        return None


def _move_copy(source: Destination, head: RequestHead, service: str, *, inherits: bool) -> Destination:
    """Return the destination of a copy with this head at its mirror."""
    original = source.origin
    decision = source.decision.for_copy(head, inherits=inherits)
    origin = Origin(original.path, decision, original.client, original.caller)
    origin.is_copy = True
    fork = Destination(origin, source.policy)
    fork.credentials_for = source.credentials_for
    return fork.move_to(service, inherits=inherits)


def _send(destination: Destination, paid: list[Limiter], body: bytes) -> bool:
    """Start a request if its destination admits it. The original has already passed the limits in `paid`."""
    path, policy, client = destination.origin.path, destination.policy, destination.origin.client
    head: RequestHead = destination.decision.unstripped(destination.decision.head)
    if path.mirrors_in_flight >= MIRRORS_MAX or path.mirror_bytes + len(body) > MIRROR_BYTES_MAX:
        return False
    if destination.refusal is not None or 0 < destination.decision.body_bytes_max < len(body):
        return False
    limits = [limiter for limiter in policy.target.limits if limiter not in paid]
    if take_limits(limits, head, client, path.clock(), None) is not None:
        return False
    buckets = [(limiter, limiter.key_of(head, client)) for limiter in limits if limiter.counts_tokens and may_use_tokens(head)]
    shared = [bucket for bucket in buckets if bucket[0].shared]
    _ask_shared_limits(destination, MirrorRequest(path, body, buckets), body, shared, None)
    return True


def _ask_shared_limits(
    destination: Destination, sink: ResponseSink, body: bytes, buckets: list[tuple[Limiter, bytes]], wait_s: float | None
) -> None:
    """Forward a request unless one of these buckets is empty. `wait_s` is the previous bucket's reply."""
    store = destination.origin.path.shared_limits
    if wait_s is not None and wait_s != 0.0:
        sink.on_failed(Failure(429, flags.RATE_LIMITED, "a shared token limit is exceeded"))
    elif buckets and store is not None:
        limiter, key = buckets[0]
        store.reserve(limiter, key, 0, NO_HOLD, partial(_ask_shared_limits, destination, sink, body, buckets[1:]))
    else:
        forward = forward_to(destination, sink, body)
        forward.priority = PRIORITY
        forward.start()


def forward_to(destination: Destination, sink: ResponseSink, body: bytes) -> Forward:
    """Prepare a request with a complete body. The caller starts it."""
    path, policy = destination.origin.path, destination.policy
    head: RequestHead = destination.decision.head
    target, authority = destination.rewritten or (head.target, head.authority)
    sent, extra = destination.sent_head(head), destination.plugin_fields()
    edits, removed = policy.target.request_edits, destination.decision.removed
    wire = request_prefix(
        sent, path.headers, target, policy.host or authority, b"", edits, extra, strip_conditionals=False, removed=removed
    )
    if is_grpc(head.get(b"content-type") or b""):
        head.http2 = head.grpc = True
        wire += b"TE: trailers\r\n"
    forward = Forward(path, policy, policy.cluster, sink, head, wire + b"\r\n")
    if authenticates_connection(head):
        forward.private = PrivatePools(0)
        forward.private.close()  # no other request may follow on its connection
    if not policy.request_s:
        forward.deadline = path.now + DEADLINE_S
    if body:
        forward.write_body(body)
    forward.body_done = True
    return forward


class MirrorRequest(ResponseSink):
    """A sink that discards the response, and charges its tokens to `buckets`."""

    def __init__(self, path: DataPath, body: bytes, buckets: list[tuple[Limiter, bytes]]) -> None:
        self._path = path
        self._size = len(body)
        self._buckets = buckets
        self._prompt_tokens: int = text_size(body) // BYTES_PER_TOKEN if buckets else 0
        self._meter: Any = None
        path.mirrors_in_flight += 1
        path.mirror_bytes += len(body)

    def on_end(self, trailers: list[Field]) -> None:
        path, meter = self._path, self._meter
        path.mirrors_in_flight -= 1
        path.mirror_bytes -= self._size
        if meter is None:
            return
        tokens: int = meter.input_tokens or self._prompt_tokens
        tokens += meter.output_tokens or meter.estimated_tokens_of_any_api()
        for limiter, key in self._buckets:
            limiter.charge(key, tokens - 1, path.clock())  # its admission took one
            if limiter.shared and path.shared_limits is not None:
                path.shared_limits.charge(limiter, key, tokens, NO_HOLD)

    def on_response(self, head: ResponseHead) -> None:
        if self._buckets and head.status < 300:
            from agent.proxy.inference.core.response_meter import meter_for

            self._meter = meter_for(head)

    def on_body(self, piece: bytes) -> None:
        if self._meter is not None:
            self._meter.feed(piece)

    def on_abort(self, failure: Failure) -> None:
        self.on_end([])

    def on_failed(self, failure: Failure) -> None:
        self.on_end([])
