"""Writes a response to the client: head, body and trailers, or an error document."""

from collections.abc import Callable
from typing import Any, Final

from agent.core.http import fields as f
from agent.core.http.body import LAST_CHUNK, encode_chunk
from agent.core.http.fields import Field
from agent.core.http.head import CHUNKED, LENGTH, NO_BODY, UNTIL_CLOSE, RequestHead, ResponseHead
from agent.core.http.undelivered import HEADER as UNDELIVERED_HEADER
from agent.core.http.undelivered import connection_tag
from agent.proxy import error_responses, flags
from agent.proxy.authorization import Peer
from agent.proxy.datapath import RoutePolicy
from agent.proxy.http.cors import belongs_in_preflight, cors_fields
from agent.proxy.http.edits import HeaderEdits
from agent.proxy.http.forwarding import FRAME_CHUNKED, FRAME_CLOSE, FRAME_LENGTH, FRAME_NONE, forward_response_head
from agent.proxy.inference.core.text_events import TextParser
from agent.proxy.interfaces import BodyFilter
from agent.proxy.listener_context import INGRESS, KIND_NAMES, ListenerContext, RequestPlan
from agent.proxy.plugins.hook_input import HookInput
from agent.proxy.plugins.host import RequiredPluginFault
from agent.proxy.sink import COPY_MAX, Failure, ResponseSink
from agent.proxy.telemetry import counters
from agent.proxy.telemetry.inbound import CallerCounters
from agent.proxy.upstream.connection import PinnedConnections
from agent.proxy.upstream.private_pools import PrivatePools
from agent.runtime.token_clock import TokenClock

_CRLF: Final = b"\r\n"
_NO_DATE: Final = b""


class Relayer:
    """The instance at the other end of a connection whose current request it relays (`agent.proxy.shards.relay`)."""

    def __init__(self, address: bytes, peer: Peer | None, is_ahead: bool) -> None:
        self.address = address
        self.peer = peer
        self.is_ahead = is_ahead
        """Whether this agent's map does not list it, and is older than its own."""
        self.verdict = b""
        """The results of its plugins, if it has proved that they are its own (`agent.proxy.plugins.verdict`)."""


class Downstream:
    """The client connection interface that an exchange uses."""

    def __init__(self, listener_context: ListenerContext) -> None:
        self.listener_context = listener_context
        self.path = listener_context.path
        self.transport: Any = None
        self.client = b""
        """The client's address in X-Forwarded-For format; empty for a Unix socket."""
        self.writing_paused = False
        self.reading_paused = False
        self.charged = 0
        """Bytes counted against the buffer budget."""
        self.unread = 0
        """The write buffer's size at the last progress check."""
        self.body_complete = True
        """Whether the whole request body has been read."""
        self.request_trailers: list[Field] | None = None
        """The trailers of the last complete request body."""
        self.probe_sent = False
        """Whether the half-close probe was sent (`agent.proxy.downstream.half_close`)."""
        self.original_destination: tuple[str, int] | None = None
        self.peer: Peer | None = None
        """Set on inbound connections that passed the connection layer."""
        self.relayer: Relayer | None = None
        """Set while `client` and `peer` describe the client of a relayed request."""
        self.pinned: PinnedConnections | None = None
        self.private: PrivatePools | None = None
        """Set once the client has used connection-based authentication."""
        self.is_internal = False
        """Whether the client is the agent itself."""
        self.admitted_texts: list[str] | None = None
        """Set for a stored chat's model call: the user's texts that have passed `agent.proxy.plugins.prompt_screen`, the newest last."""
        self.token_clock: TokenClock | None = None
        """Set if a busy agent may join a model's tokens for this client."""
        self.text_parser: TextParser | None = None
        """Set if this client runs in the agent, and reads a model's tokens too."""
        self.on_usage: Callable[[bytes], None] | None = None
        """Such a client gets the event with a stream's usage here, if its request has not asked for that."""

    def inherit(self, parent: Downstream) -> None:
        """Copy what an HTTP/2 stream shares with its connection."""
        self.client = parent.client
        self.peer = parent.peer
        self.original_destination = parent.original_destination
        self.private = parent.private

    def caller_counters(self) -> CallerCounters:
        """The counters of an inbound connection's caller."""
        peer = self.peer
        return self.path.inbound.plain() if peer is None else peer.counters_in(self.path.inbound, self.path.now)

    def is_https(self, policy: RoutePolicy | None) -> bool:
        """Whether an inbound request came over TLS, or an outbound one is sent over it. The applications do not see mTLS."""
        if self.listener_context.kind == INGRESS:
            return self.peer is not None and self.peer.https
        return policy is not None and policy.cluster.service.tls is not None

    def make_private(self) -> None:
        """Stop sharing upstream connections and responses with other clients."""
        if self.private is None:
            self.private = PrivatePools(self.path.random_u32())

    def pinned_connections(self) -> PinnedConnections:
        """This client's passthrough connections, created on first use."""
        if self.pinned is None:
            self.pinned = PinnedConnections()
            self.pinned.closed = self.transport.is_closing()
        return self.pinned

    def pause_reading(self) -> None:
        if not self.reading_paused and not self.transport.is_closing():
            self.reading_paused = True
            self.transport.pause_reading()
            self.path.paused.add(self.transport)

    def resume_reading(self) -> None:
        if self.reading_paused and not self.transport.is_closing():
            self.reading_paused = False
            self.transport.resume_reading()
            self.path.paused.discard(self.transport)

    def is_congested(self) -> bool:
        """Whether the client is not reading, so that optional output should be dropped."""
        return self.writing_paused

    def must_pause_upstream(self, written: int) -> bool:
        """Called after writing a piece of an uncached response, with its size."""
        return self.writing_paused

    def charge(self, size: int) -> None:
        """Set this client's share of the buffer budget."""
        if size != self.charged:
            self.path.buffers.add(size - self.charged)
            self.charged = size

    def reads_on(self) -> bool:
        """Return whether the client has unread output and has made progress since the last call."""
        before, now = self.unread, int(self.transport.get_write_buffer_size())
        self.unread = now
        return now > 0 and now != before

    def connection_lost(self, error: BaseException | None) -> None:
        """The transport has closed."""
        raise NotImplementedError

    def exchange_done(self, keep: bool) -> None:
        """Called after the response is written. `keep` allows another request on the connection."""
        raise NotImplementedError

    def request_body_paused(self, paused: bool) -> None:
        """Pause or resume reading the request body."""
        raise NotImplementedError

    def start_tunnel(self) -> None:
        """Start relaying bytes in both directions without parsing them."""
        raise NotImplementedError


class NullTransport:
    """A transport that drops what is written."""

    def write(self, data: bytes) -> None:
        """Discard the data."""

    def writelines(self, pieces: list[bytes]) -> None:
        """Discard the data."""


class Reply(ResponseSink):
    """Writes one response to one client's connection."""

    def __init__(self, connection: Downstream, head: RequestHead, plan: RequestPlan) -> None:
        self.connection = connection
        self.listener_context = connection.listener_context
        self.path = connection.listener_context.path
        self.head = head
        self.plan = plan
        self.policy: RoutePolicy | None = plan.policy
        self.outcome = counters.PASS
        self.cache_status = b""
        self.miss_reason = ""
        """Why the cache did not serve the request: a name from `agent.cache.http.miss_reasons`."""
        self.status = 0
        self.grpc_status = -1
        self.flag = ""
        self.detail = ""
        self.bytes_out = 0
        self.keep = head.keep_alive
        self.pending = b""
        self.chunked_out = False
        self.bodyless = False
        self.answered = False
        """Whether a response head was written, or is buffered to go out with the first body bytes."""
        self.over = False
        self.request_id = b""
        self.preflight_only = False
        """Whether the client may see only what a preflight needs of the response."""
        self.transport: Any = connection.transport
        """The client's transport, or one that discards output if the client requested an explanation."""
        self.passed_tag = b""
        """Set if the response is another agent's report that the request reached no application."""
        self.plugin_state: dict[str, Any] | None = None
        self.body_filter: BodyFilter | None = None

    def is_from_cache(self) -> bool:
        return self.outcome in (counters.HIT, counters.STALE, counters.REVALIDATED, counters.SHARED)

    def send_response(self, head: ResponseHead) -> None:
        """Buffer the response head, to be sent with the first body bytes."""
        self.status = head.status
        method = self.head.method
        kind = head.body
        framing = FRAME_NONE
        if kind == LENGTH or (kind == NO_BODY and head.content_length >= 0):
            framing = FRAME_LENGTH
        elif kind == NO_BODY:
            if head.status >= 200 and head.status not in (204, 304) and method != b"HEAD":
                framing = FRAME_LENGTH
        elif kind == CHUNKED or kind == UNTIL_CLOSE:
            if self.head.minor == 1:
                framing = FRAME_CHUNKED
                self.chunked_out = True
            else:
                framing = FRAME_CLOSE
                self.keep = False
        self.bodyless = kind == NO_BODY
        self.settle_keep()
        target = self.plan.target
        edits = target.response_edits if target is not None else None
        if self.path.plugins.response_hooks:
            edits = self.plugin_edits(edits, head.fields)
            if self.over:
                return
        self.pending = forward_response_head(
            head,
            self.path.headers,
            edits,
            self.own_fields(),
            framing,
            self.head.minor,
            self.keep,
            _NO_DATE if head.flags & f.DATE else self.path.date(self.path.wall()),
        )
        self.answered = True
        if self.body_filter is not None:
            self.body_filter.begin()

    def plugin_edits(self, edits: HeaderEdits | None, fields: list[Field]) -> HeaderEdits | None:
        """Merge the route's response edits with the plugins'. If a required plugin fails, this sends an error and ends the exchange."""
        is_relayed_on_arrival = self.policy is not None and self.policy.relays and self.relayed_for() is None
        if is_relayed_on_arrival or self.follows_verdict():
            return edits
        seen = fields if edits is None else edits.apply(fields)
        try:
            own = self.path.plugins.on_response(self._hook_input(seen, self.is_from_cache()))
        except RequiredPluginFault as fault:
            self.withhold(Failure(500, flags.PLUGIN, str(fault)))
            return edits
        return edits.then(own) if edits is not None else own

    def follows_verdict(self) -> bool:
        """Whether the plugins run at the instance that has relayed the request here."""
        relayer = self.connection.relayer
        return relayer is not None and len(relayer.verdict) > 0

    def relayed_for(self) -> RoutePolicy | None:
        """Return the application's policy, if the plugins run here for a request that is relayed to its owner."""
        return None

    def _hook_input(self, fields: list[Field], cached: bool) -> HookInput:
        target, policy = self.plan.target, self.policy
        relayed_for = self.relayed_for()
        if relayed_for is not None:
            target, policy = relayed_for.target, relayed_for
        service = target.service if target is not None else ""
        if policy is not None:
            service = policy.cluster.name
        route = target.route if target is not None else ""
        state: dict[str, Any] = {} if self.plugin_state is None else self.plugin_state
        given = HookInput(self.head, self.connection.client, service, route, KIND_NAMES[self.listener_context.kind], state)
        given.response_fields = fields
        given.status = self.status
        given.cached = cached
        return given

    def _refusal_cors(self) -> list[Field]:
        """Return the headers that let a page on another origin read a response that the agent generates."""
        target = self.plan.target
        if target is None or self.head.get(b"origin") is None:
            return []
        fields = target.response_edits.written() if target.response_edits is not None else []
        if self.path.plugins.response_hooks and not self.follows_verdict():
            try:
                own = self.path.plugins.on_response(self._hook_input(fields, cached=False))
            except RequiredPluginFault:
                return []
            if own is not None:
                fields = own.apply(fields)
        return cors_fields(fields, or_any_origin=self.path.allows_preflights and self.status >= 400)

    def withhold(self, failure: Failure) -> None:
        """Discard an available response and send the failure instead."""
        raise NotImplementedError

    def settle_keep(self) -> None:
        """Decide whether to keep the connection alive. Call this before serializing the response head."""
        if self.keep and (self.path.draining or not self.connection.body_complete):
            # An upstream may accept an upload and respond while it continues. After `Expect`, the body may never come.
            accepted = self.status < 300 and self.outcome != counters.LOCAL and not self.head.flags & f.EXPECT
            self.keep = accepted and not self.path.draining

    def own_fields(self) -> bytes:
        """Return the serialized headers that the agent adds to a response, such as Cache-Status."""
        lines = b""
        if self.cache_status:
            lines = b"Cache-Status: " + self.cache_status + _CRLF
        if self.request_id and self.head.flags & f.REQUEST_ID:
            lines += b"X-Request-Id: " + self.request_id + _CRLF
        if self.passed_tag:
            lines += UNDELIVERED_HEADER + b": " + self.passed_tag + _CRLF
        return lines

    def pass_on_undelivered(self, head: ResponseHead) -> None:
        """Let a calling sidecar send the request elsewhere, as a gateway's tunnel has allowed this agent to."""
        if self.listener_context.kind == INGRESS:
            self.passed_tag = connection_tag(self.connection.transport.get_extra_info("peername"))
            self.keep = self.keep and head.keep_alive

    def send_raw_head(self, raw: bytes, status: int, *, bodyless: bool) -> None:
        """Buffer an already serialized response head."""
        self.status = status
        self.pending = raw
        self.bodyless = bodyless
        self.answered = True
        if self.body_filter is not None:
            self.body_filter.begin()

    def send_piece(self, piece: bytes) -> None:
        if self.bodyless or not piece:
            return
        self.bytes_out += len(piece)
        pending, self.pending = self.pending, b""
        transport = self.transport
        if self.chunked_out:
            if len(piece) <= COPY_MAX:
                transport.write(pending + encode_chunk(piece))
            else:
                transport.writelines([pending + b"%x\r\n" % len(piece), piece, _CRLF])
        elif not pending:
            transport.write(piece)
        elif len(piece) <= COPY_MAX:
            transport.write(pending + piece)
        else:
            transport.writelines([pending, piece])

    def send_end(self, trailers: list[Field]) -> None:
        if self.body_filter is not None:
            self.body_filter.end(trailers)
            return
        pending = self.pending
        self.pending = b""
        if self.chunked_out and not self.bodyless:
            pending += _CRLF.join([b"0", *[field.line for field in trailers], _CRLF]) if trailers else LAST_CHUNK
        if pending:
            self.transport.write(pending)
        self.finish(self.keep)

    def fail(self, failure: Failure) -> None:
        """Send an error response, or abort the connection if a response has started."""
        if self.over:
            return
        self.flag = failure.flag
        self.detail = failure.detail
        if self.answered:
            self.finish(keep=False)
            return
        self.outcome = counters.LOCAL
        self.status = failure.status
        self.settle_keep()
        if failure.status in (400, 408, 413, 414, 431, 501, 505):
            self.keep = False
        date = self.path.date(self.path.wall())
        with_body = self.head.method != b"HEAD"
        tag = self.undelivered_tag(failure)
        wire = error_responses.problem(failure, self.path.agent_id, date, self.keep, with_body, tag, self._refusal_cors())
        self.answered = True
        self.transport.write(wire)
        self.finish(self.keep)

    def undelivered_tag(self, failure: Failure) -> bytes:
        """The header value that lets a calling sidecar send the request to another replica, or nothing."""
        if not failure.undelivered or self.listener_context.kind != INGRESS:
            return b""
        return connection_tag(self.connection.transport.get_extra_info("peername"))

    def answer(self, status: int, fields: list[tuple[bytes, bytes]], body: bytes, flag: str = "") -> None:
        """Send a non-error local response."""
        self.outcome = counters.LOCAL
        self.status = status
        self.flag = flag
        if self.preflight_only and not flag:
            fields = [(name, value) for name, value in fields if belongs_in_preflight(name.lower())]
            body = b""
        if flag and not any(name.lower() == b"access-control-allow-origin" for name, _ in fields):
            fields = fields + [(field.name, field.value) for field in self._refusal_cors()]
        self.settle_keep()
        wire = error_responses.plain(status, fields, body, self.path.date(self.path.wall()), self.keep, self.head.method != b"HEAD")
        self.bytes_out = len(body)
        self.answered = True
        self.transport.write(wire)
        self.finish(self.keep)

    def finish(self, keep: bool) -> None:
        """Complete the exchange. `keep` allows another request on the connection."""
        raise NotImplementedError
