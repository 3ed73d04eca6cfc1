"""One request and its response, seen from the client's side."""

from collections.abc import Callable
from math import inf
from typing import Any, Final

from agent.cache.http import cache_status
from agent.cache.http.entry import Entry
from agent.cache.http.miss_reasons import TOO_LARGE
from agent.cache.http.partial_content import content_range, full_response_head
from agent.cache.http.storability import Storage, decide_storage
from agent.core.http import fields as f
from agent.core.http.body import LAST_CHUNK
from agent.core.http.fields import Field
from agent.core.http.head import LENGTH, NO_BODY, RequestHead, ResponseHead
from agent.core.tally import MISSED, Tally
from agent.proxy import error_responses, flags
from agent.proxy.authorization import without_identity
from agent.proxy.body_tap import BodyTap
from agent.proxy.cache.cache_writer import CacheWriter, cache_writer_for
from agent.proxy.cache.effects import after_pass, after_response
from agent.proxy.datapath import RoutePolicy
from agent.proxy.destination import Destination, take_limits
from agent.proxy.http.cors import preflight_response
from agent.proxy.http.probes import is_probe
from agent.proxy.interfaces import BodyObserver, ExchangeWaiter, TunnelFilter
from agent.proxy.listener_context import RequestPlan
from agent.proxy.reply import Downstream, NullTransport, Reply
from agent.proxy.shards.shard_set import OWNERS
from agent.proxy.sink import Failure, ResponseSink
from agent.proxy.telemetry.counters import BROKEN, HUNG, LOCAL, MISS, ServiceCounters
from agent.proxy.telemetry.inbound import CallerCounters
from agent.proxy.telemetry.outcomes import (
    CLIENT,
    NEITHER,
    UPSTREAM,
    asks_to_reconnect,
    count_symptoms,
    failure_of,
    is_hang,
    is_stall,
    looks_like_close,
)
from agent.proxy.telemetry.request_record import RequestRecord
from agent.proxy.upstream.connection import UpstreamConnection
from agent.proxy.upstream.forward import Forward
from agent.proxy.upstream.source_address import source_address
from agent.runtime.sockets import reset

_CRLF: Final = b"\r\n"


def _interim_lines(head: ResponseHead, dropped_flags: int) -> bytes:
    dropped_flags |= f.CONNECTION | f.CONTENT_LENGTH | f.TRANSFER_ENCODING
    return _CRLF.join([head.status_line, *[field.line for field in head.fields if not field.flags & dropped_flags], b""])


class Source(ResponseSink):
    """A sink that several exchanges read from, that is, a cache fill."""

    def reader_ready(self, exchange: Exchange) -> None:
        """Called when the reader's client is writable again."""
        raise NotImplementedError

    def reader_left(self, exchange: Exchange) -> None:
        """Called when the reader's client disconnects."""
        raise NotImplementedError


class OtherVersion:
    """The service `name`, which a request can reach from its `first` destination. `resend` forwards it there, with its body so far."""

    def __init__(self, first: Destination, name: str, resend: Callable[[list[bytes]], None]) -> None:
        self.first = first
        self.name = name
        self.resend = resend


class Exchange(Reply):
    """The state of one request, from its parsed head to the last byte of its response.

    The client's connection calls `on_request_body` and `on_request_end`, which go to the `Forward`. The response comes back through
    `on_response`, `on_body` and `on_end`, and a slow client pauses its source. After an upgrade or a CONNECT, the `on_tunnel_*` methods
    relay bytes instead. Every ending leads to `finish`.
    """

    def __init__(self, connection: Downstream, head: RequestHead, plan: RequestPlan, started: float) -> None:
        super().__init__(connection, head, plan)
        self.authorized_head = head
        """As it arrived, before any plugin changed it."""
        self.tunnel_ends = 0
        self.started = started
        self.forward: Forward | None = None
        self.source: Source | None = None
        self.reader_index = 0
        """Index of the next chunk to send from the source's body."""
        self.entry: Entry | None = None
        self.tunnel = False
        self.handshake_s = 0.0
        """The time until the tunnel opened, which counts as its latency."""
        self.closed_first = NEITHER
        """The side that began to close the tunnel."""
        self.tunnel_filter: TunnelFilter | None = None
        self.output_at = 0.0
        """When the client last got a piece of the body, or its tunnel opened. 0 before that."""
        self.longest_pause_s = 0.0
        """Between two pieces of the body."""
        self.has_length = False
        """Whether the response declared its length, and so is no subscription."""
        self.reported_error = False
        """Set if the body itself says that the reply failed, as a model's stream does."""
        self.failure = ""
        """Once the request has ended: why it failed (`agent.proxy.telemetry.counters.FAILURES`), or empty."""
        self.caller: CallerCounters | None = None
        """Set for an inbound request."""
        self.tunnel_input_at = 0.0
        """When the client last sent data through the tunnel."""
        self.tunnel_inputs = 0
        """How often it has."""
        self.record: RequestRecord | None = None
        """Records decisions for diagnostics. None if recording is disabled."""
        self.explain_requested = False
        self.body_copy: BodyTap | None = None
        """Buffers the request body for plugins and mirrors."""
        self.body_check: Callable[[Exchange, bytes], bool] | None = None
        """Returns whether a piece of the request body may go on, and ends the exchange if not."""
        self.body_waiter: Callable[[], None] | None = None
        """Set while a plugin waits for the whole body. It is called as the body arrives, and enforces the size limit."""
        self.cancel_hooks: Callable[[], None] | None = None
        """Set while an async hook runs."""
        self.end_hooks: Callable[[], None] | None = None
        self.after_limits: list[Callable[[], None]] | None = None
        """Set while a token limit has yet to admit the request. These run once it has decided."""
        self.next_waiter: ExchangeWaiter | None = None
        """Notified when this exchange ends."""
        self.other_version: OtherVersion | None = None
        """Set during a rollout, while the request may turn out to belong to the version that the split did not choose."""
        self.counted = False
        self.is_probe = False
        self.key_group = -1
        """Set while a rollout counts the service's requests (`agent.core.tally`)."""
        self.upstream = ""
        self.rewritten: tuple[bytes, bytes] | None = None
        """The upstream target and authority, if a rule rewrote them."""
        self.destination: Destination | None = None
        """None while neither a plugin nor a move has touched the request."""
        self.held_body: list[bytes] = []
        """Request body chunks received before forwarding started."""
        self.body_bytes = 0
        self.body_bytes_max = 0
        self.passing = b""
        """The fill key, if hit-for-pass made this request skip the fill."""
        self.fwd = b""
        """The Cache-Status `fwd` reason of a hit-for-pass request (RFC 9211)."""
        self.cache_suffix = b""
        """The plugins' cache key suffix."""
        self.deadline = 0.0
        """The client's deadline, in loop time."""
        self.timer: Any = None
        self.epoch = 0
        """The cache store's purge epoch when the request was sent."""
        self.cache_writer: CacheWriter | None = None
        self.observer: BodyObserver | None = None
        self.priority = 5
        self.hash_key = -1

    # -- the destination

    def go_to(self, destination: Destination) -> Failure | None:
        """Address the request to a destination. Returns the refusal of its access rules or limits."""
        policy, decision = destination.policy, destination.decision
        self.destination = destination
        self.head = decision.head
        self.preflight_only = decision.preflight_only
        self.rewritten = destination.rewritten
        self.cache_suffix = decision.cache_suffix_for(policy.cache.key_headers)
        self.count_for(policy)
        refusal = destination.refusal or self.limit_body(decision.body_bytes_max)
        if refusal is not None or not policy.target.limits:
            return refusal
        return take_limits(policy.target.limits, self.keyed_head(), self.connection.client, self.path.now, self.record)

    def relayed_for(self) -> RoutePolicy | None:
        is_relayed = self.policy is not None and self.policy.relays
        return self.destination.policy if is_relayed and self.destination is not None else None

    def keyed_head(self) -> RequestHead:
        """Return the head from which limits and hashes take their keys. It is never sent."""
        return self.head if self.destination is None else self.destination.decision.unstripped(self.head)

    def count_for(self, policy: RoutePolicy) -> None:
        """Make this the request's policy, and count the request as in flight there."""
        if not self.counted:
            self.counted = True
            self.path.in_flight += 1
            self.is_probe = self.path.counts_probes and is_probe(self.head, policy.health_path)
        elif self.policy is not None:
            self.policy.counters.in_flight -= 1
            self.policy.counters.probes_open -= self.is_probe
        policy.counters.in_flight += 1
        if self.is_probe:
            policy.counters.probes_open += 1
        self.policy = policy
        if self.plan.policy is not policy:
            self.plan = RequestPlan(policy.target, policy)
        if self.record is not None:
            self.record.settings = policy.settings

    # -- the request's body, from the client

    def limit_body(self, limit: int) -> Failure | None:
        """Apply a plugin's body limit. Returns the refusal if the body is already known to exceed it."""
        is_unchanged = limit == self.body_bytes_max
        self.body_bytes_max = limit
        if not limit or (is_unchanged and self.head.grpc):
            return None
        size = max(self.head.content_length, self.limited_size(b"".join(self.held_body)))
        return Failure(413, flags.BODY_TOO_LARGE, f"body of {size} bytes; a plugin allows {limit}") if size > limit else None

    def limited_size(self, piece: bytes) -> int:
        """Return the size that a body limit applies to, now that this piece has arrived."""
        return self.body_bytes

    def on_request_body(self, piece: bytes) -> None:
        self.body_bytes += len(piece)
        if self.body_bytes_max and self.limited_size(piece) > self.body_bytes_max:
            self.withhold(Failure(413, flags.BODY_TOO_LARGE, f"body of more than {self.body_bytes_max} bytes"))
            return
        check = self.body_check
        if check is not None and not check(self, piece):
            return
        if self.body_copy is not None:
            self.body_copy.add(piece)
        forward = self.forward
        if forward is None:
            self.held_body.append(piece)
            if self.body_waiter is not None:
                self.body_waiter()
            elif self.body_bytes > self.path.buffers.queue_limit(self.path.http.buffer_bytes_max):
                self.connection.charge(self.body_bytes)
                self.connection.request_body_paused(paused=True)
        elif not forward.write_body(piece):
            self.connection.request_body_paused(paused=True)

    def on_request_end(self) -> None:
        if self.body_copy is not None:
            self.body_copy.end()
        if self.forward is not None:
            self.forward.end_body()
        elif self.body_waiter is not None:
            self.body_waiter()

    def last_request_chunk(self) -> bytes:
        """A trailer must not supply a field that the agent interprets, or that a plugin or route sets or removes.

        Any unknown name, such as a checksum's, has the flag `CREDENTIAL`.
        """
        trailers = self.connection.request_trailers
        if trailers and self.listener_context.authorizer is not None:
            trailers = without_identity(trailers)
        if not trailers:
            return LAST_CHUNK
        reserved = set(self.head.named_by_connection())
        if self.destination is not None:
            if self.destination.drops_credentials:
                return LAST_CHUNK
            decision = self.destination.decision
            reserved.update(decision.removed, decision.withheld, decision.guarded)
            reserved.update([field.name for field in decision.fields])
        target = self.plan.target
        if target is not None and target.request_edits is not None:
            reserved.update(target.request_edits.dropped)
        lines = [field.line for field in trailers if field.flags in (0, f.CREDENTIAL) and field.name not in reserved]
        return _CRLF.join([b"0", *lines, _CRLF])

    def attach(self, forward: Forward) -> None:
        """Make a new `Forward` this request's own."""
        forward.record = self.record
        forward.private = self.connection.private
        forward.source = source_address(self.connection, self.head)
        forward.deadline = self.deadline
        forward.priority = self.priority
        forward.hash_key = self.hash_key
        self.forward = forward

    def hand_over_body(self, forward: Forward) -> None:
        """Pass the buffered request body to a new `Forward`."""
        for piece in self.held_body:
            forward.write_body(piece)
        self._release_held_body()
        if self.connection.body_complete:
            forward.body_done = True

    def pass_on_held_input(self) -> None:
        """Send what the client sent while the exchange was detached from its `Forward`, which has started."""
        forward, pieces = self.forward, self.held_body
        if forward is None:
            return
        self._release_held_body()
        for piece in pieces:
            if self.tunnel:
                self.on_tunnel_data(piece)
            elif not forward.write_body(piece):
                self.connection.request_body_paused(paused=True)
        if self.tunnel_ends & CLIENT:
            self.on_tunnel_eof()
        elif self.connection.body_complete and not forward.body_done:
            forward.end_body()

    def _release_held_body(self) -> None:
        if len(self.held_body) > 0:
            self.held_body = []
            if not self.connection.writing_paused:
                self.connection.charge(0)

    def upstream_connection(self) -> UpstreamConnection | None:
        """The connection of the current attempt, unless the response comes through the cache."""
        forward = self.forward
        attempt = None if forward is None else forward.winner if forward.winner is not None else forward.attempt
        return attempt.connection if attempt is not None and not attempt.over else None

    def on_request_writable(self) -> None:
        self.connection.request_body_paused(paused=False)

    # -- ResponseSink: a response that goes straight from an upstream to this client

    def on_informational(self, head: ResponseHead) -> None:
        if self.head.minor == 1 and not self.answered and not self.preflight_only and not self.connection.is_congested():
            self.transport.write(_interim_lines(head, f.HOP) + _CRLF)

    def on_response(self, head: ResponseHead) -> None:
        if self.over:
            return
        if self.forward is not None:
            self.upstream = self.forward.upstream
        if head.status == 101:
            self._switch_protocols(head)
            return
        if self.preflight_only:
            self._send_preflight(head)
            return
        self.has_length = head.body == LENGTH
        policy = self.policy
        if policy is not None and self.passing:
            self.note_storage(after_pass(self.path, policy, self.head, head, self.passing))
            self.cache_status = cache_status.forwarded(self.fwd, head.status, stored=False, joined=False, miss_reason=self.miss_reason)
        elif policy is not None and policy.cache.enabled:
            cache_writer = cache_writer_for(self, policy, head, self.epoch, self.started, self.cache_suffix)
            after_response(self.path, policy, self.head, head, self.plan.key)
            if cache_writer is not None:
                cache_writer.epoch = self.path.store.epoch  # the response must survive the invalidation that it caused
                self.cache_writer = cache_writer
            if self.outcome == MISS:
                self._explain_unfilled_miss(policy, head)
        elif policy is not None and policy.cluster.sample_response is not None and self.head.method == b"GET":
            self.observer = policy.cluster.sample_response(self, head)
        self.send_response(head)

    def _explain_unfilled_miss(self, policy: RoutePolicy, head: ResponseHead) -> None:
        """A HEAD, a range or a released waiter. The rule that would refuse its response is the better reason."""
        span = content_range(head) if head.status == 206 else None
        whole = full_response_head(head, span[2]) if span is not None else head
        storage = decide_storage(self.head, whole, policy.cache, self.path.wall())
        if not storage.store:
            self.note_storage(storage)
        elif span is not None and span[1] - span[0] >= self.path.store.object_bytes_max:
            self.miss_reason = TOO_LARGE
        is_waiter = self.fwd == b"miss"
        self.cache_status = cache_status.forwarded(self.fwd, head.status, stored=False, joined=is_waiter, miss_reason=self.miss_reason)

    def note_storage(self, storage: Storage) -> None:
        """Record whether the response is stored. A later verdict replaces an earlier one, and a refusal becomes the miss reason."""
        if not storage.store:
            self.miss_reason = storage.rule
        if self.record is not None:
            self.record.storage_at = self.path.now
            self.record.storage = storage

    def _send_preflight(self, head: ResponseHead) -> None:
        """Some applications respond to OPTIONS as they do to GET, so drop the page."""
        self.send_response(preflight_response(head))
        self.bodyless = True
        if not self.over and head.body not in (LENGTH, NO_BODY):  # it may never end
            self.cancel_upstream()
            self.send_end([])

    def on_body(self, piece: bytes) -> None:
        if self.over:
            return
        if self.tunnel:
            if asks_to_reconnect(piece):
                self.note_planned_close()
            elif looks_like_close(piece):
                self._note_closing(UPSTREAM)
            if self.tunnel_filter is not None:
                piece = self.tunnel_filter.filter(piece)
            self.connection.transport.write(piece)
        else:
            if self.cache_writer is not None:
                self.cache_writer.add(piece)
            elif self.observer is not None and not self.observer.add(piece):
                self.observer = None
            self.send_piece(piece)
        if self.connection.must_pause_upstream(len(piece)) and self.forward is not None:
            self.forward.pause()

    def send_piece(self, piece: bytes) -> None:
        if self.body_filter is not None:
            piece = self.body_filter.feed(piece)
            if not piece:
                return
        self.note_output()
        super().send_piece(piece)

    def note_output(self) -> None:
        """Record that the client gets output now."""
        if self.output_at > 0.0:
            now = self.path.now
            if now - self.output_at > self.longest_pause_s:
                self.longest_pause_s = now - self.output_at
            self.output_at = now
        elif not self.over:
            self.output_at = self.path.clock()
            self._counters().record_first_byte(self.output_at - self.started)
            if self.key_group >= 0 and (tally := self._tally()) is not None:
                tally.add_first_byte(self._tallied_group(), self.output_at - self.started)

    def _tally(self) -> Tally | None:
        return None if self.is_from_cache() or self.policy is None else self.policy.counters.tally

    def _tallied_group(self) -> int:
        return MISSED if self.outcome == MISS else self.key_group

    def _counters(self) -> ServiceCounters:
        return self.policy.counters if self.policy is not None else self.path.none

    def on_flush(self) -> None:
        if self.over:
            return
        if self.pending:
            self.transport.write(self.pending)
            self.pending = b""

    def on_end(self, trailers: list[Field]) -> None:
        if not self.over:
            if self.tunnel:
                self.finish(keep=False)
            else:
                if self.cache_writer is not None:
                    self.cache_writer.end()
                elif self.observer is not None:
                    self.observer.end()
                self.send_end([] if self.preflight_only else trailers)

    def on_abort(self, failure: Failure) -> None:
        """Signal a truncated response by closing the connection without the last chunk."""
        if self.over:
            return
        if self.body_filter is not None and not self.answered:  # the filter still holds the head
            self.fail(failure)
            return
        self.flag = failure.flag
        self.detail = failure.detail
        if self.policy is not None:
            self.policy.counters.aborted += 1
        self.on_flush()
        if self.head.minor == 0 and not self.explain_requested:
            # An HTTP/1.0 client may mistake a clean close for the end of the body, so send a reset.
            reset(self.connection.transport)
        self.finish(keep=False)

    def on_failed(self, failure: Failure) -> None:
        if self.over:
            return
        destination = self.destination
        if destination is not None and destination.answer is not None and failure is destination.refusal:
            status, fields, body = destination.answer
            self.detail = failure.detail
            self.answer(status, fields, body, failure.flag)
        else:
            self.fail(failure)

    # -- tunnels

    def _switch_protocols(self, head: ResponseHead) -> None:
        if not self.head.upgrade or not self.connection.body_complete:
            self.withhold(Failure(502, flags.UPSTREAM_PROTOCOL_ERROR, "the upstream switched protocols without being asked to"))
            return
        self.status = 101
        if self.path.on_upgraded is not None:
            self.path.on_upgraded(self)
        self.open_tunnel(_interim_lines(head, 0) + b"Connection: upgrade\r\n\r\n")

    def open_tunnel(self, raw: bytes) -> None:
        self.answered = True
        self.tunnel = True
        self._counters().tunnels_opened += 1
        self.note_output()
        self.handshake_s = self.output_at - self.started
        self.keep = False
        self.connection.transport.write(raw)
        self.connection.start_tunnel()

    def on_connected(self) -> None:
        """Confirm to the client that its CONNECT tunnel is open (RFC 9110 section 9.3.6)."""
        if not self.over:
            self.status = 200
            if self.forward is not None:
                self.upstream = self.forward.upstream
            self.open_tunnel(b"HTTP/1.1 200 Connection Established\r\n\r\n")

    def on_upstream_eof(self) -> None:
        """Propagate the upstream's half-close to the client."""
        transport = self.connection.transport
        if self.tunnel and not self.over and transport.can_write_eof() and not transport.is_closing():
            transport.write_eof()
        self._tunnel_ended(UPSTREAM)

    def on_tunnel_reset(self) -> None:
        """Pass the reset on, so that the client does not take a cut stream for a whole one. Bytes that wait for it go first, with a FIN."""
        transport = self.connection.transport
        if self.tunnel and not self.tunnel_ends & UPSTREAM and not transport.is_closing() and not self.connection.writing_paused:
            reset(transport)
        else:
            self.on_upstream_eof()

    def on_tunnel_failed(self, last: bytes, orderly: bool) -> None:
        """The client's connection failed with `last` unread. Pass that on, and a reset unless the client had closed in order."""
        upstream = self.upstream_connection()
        if upstream is None or self.tunnel_ends & CLIENT or upstream.transport.is_closing():
            return
        upstream.transport.write(last)
        if not orderly and not upstream.transport.is_closing():
            reset(upstream.transport)

    def on_tunnel_data(self, data: bytes) -> None:
        """Relay tunnel data from the client to the upstream."""
        forward = self.forward
        if forward is None:  # the tunnel is suspended, and the transport had read this already
            self.held_body.append(data)
            return
        upstream = self._tunnel_upstream()
        if upstream is None:
            return
        if looks_like_close(data):
            self._note_closing(CLIENT)
        upstream.transport.write(data)
        forward.touch()
        self.tunnel_input_at = self.path.now
        self.tunnel_inputs += 1
        forward.charge_upload(upstream, len(data))
        if upstream.writing_paused:
            self.connection.request_body_paused(paused=True)

    def on_tunnel_eof(self) -> None:
        """Propagate the client's half-close to the upstream."""
        upstream = self._tunnel_upstream()
        if upstream is not None and upstream.transport.can_write_eof() and not upstream.transport.is_closing():
            upstream.transport.write_eof()
        self._tunnel_ended(CLIENT)

    def note_planned_close(self) -> None:
        """Record that the client is asked to reconnect. That is no failure of the upstream, whichever side then closes first."""
        self._note_closing(CLIENT)

    def _note_closing(self, side: int) -> None:
        if self.closed_first == NEITHER:
            self.closed_first = side

    def was_dropped(self) -> bool:
        """Whether the upstream was the first to end the tunnel, which has ended."""
        return self.closed_first == UPSTREAM or (self.closed_first == NEITHER and self.flag != flags.DOWNSTREAM_CLOSED)

    def _tunnel_ended(self, side: int) -> None:
        """Record EOF from one side, and close the tunnel once both have ended."""
        self._note_closing(side)
        self.tunnel_ends |= side
        if self.tunnel_ends == UPSTREAM | CLIENT and (upstream := self._tunnel_upstream()) is not None:
            upstream.transport.close()

    def _tunnel_upstream(self) -> UpstreamConnection | None:
        winner = None if self.forward is None else self.forward.winner
        return None if winner is None else winner.connection

    # -- flow control and completion

    def on_client_writable(self) -> None:
        if self.forward is not None:
            self.forward.resume()
        if self.source is not None:
            self.source.reader_ready(self)

    def on_client_gone(self) -> None:
        """Handle a client disconnect. A direct upstream request is cancelled, but a fill continues."""
        if self.over:
            return
        if not self.flag:
            self.flag = flags.DOWNSTREAM_CLOSED
        self.cancel_upstream()
        self.finish(keep=False)

    def keep_deadline(self) -> None:
        """Arm a timer that fails the request if no response has started by the client's deadline."""
        self.timer = self.path.loop.call_at(self.deadline, self._deadline_passed)

    def _deadline_passed(self) -> None:
        self.timer = None
        if not self.over and not self.answered:
            self.withhold(Failure(504, flags.DEADLINE, "the client's deadline passed before the upstream answered"))

    def reauthorize(self) -> None:
        """End a WebSocket or stream in flight whose caller the current rules deny."""
        authorizer, peer = self.listener_context.authorizer, self.connection.peer
        if self.over or authorizer is None or peer is None or authorizer.admits_request(peer, self.authorized_head):
            return
        failure = Failure(403, flags.DENIED, "the caller is no longer authorized")
        self.cancel_upstream()
        if self.answered:
            self.on_abort(failure)
        else:
            self.fail(failure)

    def withhold(self, failure: Failure) -> None:
        self.cancel_upstream()
        self.fail(failure)

    def cancel_upstream(self) -> None:
        self._leave_source()
        forward = self.forward
        if forward is not None:
            self.forward = None
            forward.cancel()

    def _leave_source(self) -> None:
        source, self.source = self.source, None
        if source is not None:
            source.reader_left(self)

    def finish(self, keep: bool) -> None:
        """Complete the exchange: record metrics, write the access log and release the connection."""
        if self.over:
            return
        self.over = True
        if self.timer is not None:
            self.timer.cancel()
        if self.cache_writer is not None:
            self.cache_writer.drop()
        if self.body_copy is not None:
            self.body_copy.release()
            self.body_copy = None  # breaks the reference cycle
        self._release_held_body()
        path = self.path
        elapsed = path.clock() - self.started
        books = self._counters()
        if self.counted:
            books.in_flight -= 1
            path.in_flight -= 1
            if self.is_probe:
                books.probes_open -= 1
                books.probes += 1
        status = self.status
        if status == 421 or (self.policy is not None and self.policy.relays):
            books = self._count_at_owner(books)
        latency_s = self.handshake_s if self.tunnel else elapsed
        books.record(self.outcome, status if status < 600 else 599, latency_s)
        target = self.plan.target
        if target is not None and target.has_metrics:
            path.routes.record(target.service, target.route, status, latency_s)
        if self.key_group < 0:
            self._count_outcome(books, elapsed)
        else:
            self._count_for_rollout(books, elapsed)
        if self.flag:
            books.flag(self.flag)
        if path.access_log is not None:
            path.access_log.record(self, elapsed)
        if self.record is not None:
            self.describe_record(self.record, elapsed, keep)
        if self.plugin_state is not None:
            self._end_plugins()
        self.forward = None
        self.other_version = None
        self._leave_source()
        if self.next_waiter is not None:
            self._notify_waiter()
        self.connection.exchange_done(keep)

    def _count_at_owner(self, counters: ServiceCounters) -> ServiceCounters:
        """Leave a relayed or redirected request to its key's owner, which counts it as inbound. Returns the counters for this hop."""
        is_local = self.outcome == LOCAL
        if self.policy is not None and self.policy.relays:
            if is_local:  # no owner has responded
                return self.path.service_counters("application")
        elif not is_local or self.flag != flags.SHARD_ELSEWHERE:
            return counters
        if self.caller is not None:
            self.caller.open -= 1
            self.caller = None
        return counters if self.connection.relayer is None else self.path.service_counters(OWNERS)

    def _end_plugins(self) -> None:
        if self.cancel_hooks is not None:
            self.cancel_hooks()
        if self.body_filter is not None:
            self.body_filter.close()
        end_hooks = self.end_hooks
        if end_hooks is not None:
            self.end_hooks = None  # breaks the reference cycle
            end_hooks()

    def _count_for_rollout(self, counters: ServiceCounters, elapsed: float) -> None:
        rejected, abandoned, dropped = counters.rejected, counters.abandoned, counters.dropped
        self._count_outcome(counters, elapsed)
        tally, group = self._tally(), self._tallied_group()
        if tally is None or (self.outcome == LOCAL and self.status < 500):
            return
        if self.output_at == 0.0:
            tally.add_first_byte(group, elapsed)
        counts = tally.add_end(group, self.handshake_s if self.tunnel else elapsed)
        counts.errors += self.failure != "" and self.failure != HUNG
        counts.rejected += counters.rejected - rejected
        counts.abandoned += counters.abandoned - abandoned
        counts.dropped += counters.dropped - dropped

    def _count_outcome(self, counters: ServiceCounters, elapsed: float) -> None:
        if self.tunnel:
            counters.tunnels_ended += 1
            if self.was_dropped():
                counters.dropped += 1
        else:
            if self.longest_pause_s > 0.0:
                counters.record_pause(self.longest_pause_s)
            if self.status >= 400 or self.grpc_status > 0 or self.flag or self.reported_error:
                self._judge(counters, elapsed)
        if self.output_at == 0.0:
            if self.failure or self.flag == flags.DOWNSTREAM_CLOSED:
                counters.record_unanswered(elapsed)
            else:
                counters.record_first_byte(elapsed)
        caller = self.caller
        if caller is not None:
            caller.end_request(self.path.now, self.failure != "", self.flag == flags.DENIED)

    def _judge(self, counters: ServiceCounters, elapsed: float) -> None:
        """Decide whether a request that was no plain success has failed."""
        is_local = self.outcome == LOCAL
        failure = failure_of(self.status, self.grpc_status, self.flag, is_local)
        if not failure and self.reported_error:
            failure = BROKEN
        if not failure and not is_local:
            silent_s = self.path.now - self.output_at if self.output_at > 0.0 else inf
            count_symptoms(counters, self.status, self.grpc_status, self.flag, silent_s)
            if self.flag == flags.DOWNSTREAM_CLOSED and self._was_waiting():
                gave_up = is_stall(counters, silent_s) if self.output_at > 0.0 else is_hang(counters, elapsed)
                failure = HUNG if gave_up else ""
        if failure:
            self.failure = failure
            counters.failures[failure] += 1

    def _was_waiting(self) -> bool:
        """Whether the upstream owed the client output. It does not while the client uploads, is slow to read, or has subscribed."""
        connection = self.connection
        if not self.answered:
            return connection.body_complete or connection.reading_paused
        is_subscription = self.head.grpc or (self.head.method == b"GET" and not self.has_length)
        return not is_subscription and not connection.writing_paused

    def _notify_waiter(self) -> None:
        waiter = self.next_waiter
        self.next_waiter = None
        if waiter is not None:
            waiter.released()

    # -- diagnostics

    def respond_with_explanation(self) -> None:
        """Handle X-Pilotfish-Why: the response is read and discarded, and the client gets the explanation instead."""
        self.explain_requested = True
        self.record = RequestRecord(self.head, self.listener_context.table, self.started)
        self.record.in_full = True
        self.transport = NullTransport()

    def describe_record(self, record: RequestRecord, elapsed: float, keep: bool) -> None:
        """Complete and retain the request record, and send the explanation if the client requested it."""
        path = self.path
        record.head = self.head
        record.request_id = self.request_id
        if self.policy is not None:
            record.service = self.policy.counters.name
        record.status = self.status
        record.outcome = self.outcome
        record.flag = self.flag
        record.failure = self.failure
        record.detail = self.detail
        record.cache_status = self.cache_status
        record.miss_reason = self.miss_reason
        record.endpoint = self.upstream
        record.elapsed_s = elapsed
        is_exported = path.tracer is not None and path.tracer.exports(record)
        path.remember(record, is_exported)
        if is_exported and path.tracer is not None:
            target = self.plan.target
            route, is_https = target.route if target is not None else "", self.connection.is_https(self.policy)
            path.tracer.end(record, self.connection.client, self.listener_context.kind, route, self.bytes_out, is_https, path.headers)
        if not self.explain_requested:
            return
        transport = self.connection.transport
        if not transport.is_closing():
            body: bytes = path.explain(path.agent_id, record)
            fields = [(b"Content-Type", b"application/json"), (b"Cache-Control", b"no-store"), (b"X-Pilotfish-Why", b"1")]
            transport.write(error_responses.plain(200, fields, body, path.date(path.wall()), keep, self.head.method != b"HEAD"))
