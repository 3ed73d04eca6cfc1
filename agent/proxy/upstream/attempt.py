"""One attempt of a request on one endpoint."""

from typing import Any

from agent.core.http import undelivered
from agent.core.http.fields import UNDELIVERED, Field
from agent.core.http.head import ResponseHead
from agent.proxy.datapath import DataPath, RoutePolicy
from agent.proxy.reply import Reply
from agent.proxy.routing import endpoint as outcome
from agent.proxy.routing.cluster import Cluster
from agent.proxy.routing.endpoint import Endpoint
from agent.proxy.routing.predictive.estimator import Prediction
from agent.proxy.routing.predictive.load_report import HEADER, parse_report
from agent.proxy.routing.region import RegionCall
from agent.proxy.sink import ResponseSink
from agent.proxy.upstream.connection import AttemptHandler, Multiplexer, PinnedConnections, UpstreamConnection
from agent.proxy.upstream.pool import Pool


class AttemptOwner:
    """The request state that attempts and their timeouts share. The base of `agent.proxy.upstream.forward.Forward`."""

    def __init__(self, path: DataPath, policy: RoutePolicy, sink: ResponseSink) -> None:
        self.path = path
        self.policy = policy
        self.sink = sink
        self.winner: Attempt | None = None
        self.deadline = 0.0
        """Loop time by which the response head must arrive: the earlier of the client's deadline and the configured timeout."""
        self.clients_deadline = False
        self.is_tunnel = False
        """Whether the request is a CONNECT."""
        self.timer: Any = None
        """Timer for the next retry or hedge."""

    def stop_timer(self) -> None:
        if self.timer is not None:
            self.timer.cancel()
            self.timer = None

    def request_target(self) -> bytes:
        raise NotImplementedError

    def on_connected(self, attempt: Attempt, connection: UpstreamConnection) -> None:
        """An attempt obtained a connection."""
        raise NotImplementedError

    def on_informational(self, attempt: Attempt, head: ResponseHead) -> None:
        """An attempt received a 1xx response."""
        raise NotImplementedError

    def on_head(self, attempt: Attempt, head: ResponseHead) -> None:
        """An attempt received a response head."""
        raise NotImplementedError

    def on_undecided_body(self, attempt: Attempt, piece: bytes) -> None:
        """Part of a response that `on_head` has neither chosen nor discarded."""

    def on_progress(self, connection: UpstreamConnection) -> None:
        """Part of the response arrived, and more is expected."""
        raise NotImplementedError

    def on_writable(self) -> None:
        """An attempt's connection accepts more of the request."""
        raise NotImplementedError

    def on_try_end(self, attempt: Attempt, trailers: list[Field]) -> None:
        """An attempt received its complete response."""
        raise NotImplementedError

    def on_try_failed(self, attempt: Attempt, code: int, detail: str) -> None:
        """An attempt ended without a complete response."""
        raise NotImplementedError


class Attempt(AttemptHandler):
    """One attempt on one endpoint."""

    def __init__(self, forward: AttemptOwner, endpoint: Endpoint, started: float, number: int) -> None:
        self.forward = forward
        self.endpoint = endpoint
        self.started = started
        self.number = number
        self.connection: UpstreamConnection | None = None
        self.head_latency_s = -1.0
        self.code = outcome.OK
        self.is_rejection = False
        """The response blames the request, with a 4xx or its gRPC counterpart."""
        self.retry_after_s = 0.0
        self.sent = False
        """Whether any byte of the request has been written, unless the upstream guarantees that no application got it."""
        self.reused = False
        self.refused = False
        """An HTTP/2 upstream guarantees that it did not process the request."""
        self.pool: Pool | None = None
        self.multiplexer: Multiplexer | None = None
        self.answered = False
        """Whether this attempt won with a successful response."""
        self.over = False
        self.prediction: Prediction | None = None
        self.region_call: RegionCall | None = None
        """Set if the service has several regions."""
        self.awaits_first_event = False
        """Whether its region has yet to show that it can produce the stream that the response head announced."""

    def _report_to_region(self, now: float, code: int) -> None:
        call = self.region_call
        if call is not None:
            self.region_call = None
            failover = self.forward.policy.cluster.failover
            if failover is not None:
                failover.end(now, call, code)

    def finish(self, now: float, code: int) -> None:
        """Report the outcome to the endpoint, at most once."""
        if not self.over:
            self.over = True
            if code == outcome.GATEWAY_ERROR and not self.sent:
                code = outcome.CONNECT_FAILURE  # the endpoint's sidecar could not reach its application
            latency = self.head_latency_s if self.head_latency_s >= 0.0 else now - self.started
            if outcome.OK < code < outcome.OVERLOADED:
                self.forward.policy.cluster.attribute_failure(now, self.endpoint, self.forward.request_target())
            self.endpoint.finish(now, latency, code, self.retry_after_s, self.answered, self.forward.policy.breaker is not None)
            self._report_to_region(now, code)
            if self.answered:
                self.endpoint.record_body(now - self.started - latency, is_rejection=self.is_rejection)
            if self.prediction is not None:
                self.prediction.finish(now, code)

    def answer(self, cluster: Cluster, now: float, target: bytes) -> None:
        """Record that this attempt's response was chosen for the client."""
        if self.code == outcome.OK and not self.over:
            self.answered = True
            self.endpoint.answered(now, self.head_latency_s)
            cluster.answered(now, self.head_latency_s, target)
            if not self.awaits_first_event:
                self._report_to_region(now, outcome.OK)

    def abandon(self, now: float) -> None:
        """Cancel the attempt."""
        if self.over:
            return
        connection = self.connection
        if connection is not None:
            if connection.user is self:
                connection.close()
        else:
            if self.pool is not None:
                self.pool.forget(self)
            if self.multiplexer is not None:
                self.multiplexer.forget(self)
        if self.prediction is not None:
            self.prediction.first_byte(now, outcome.CANCELLED)
        if self.awaits_first_event:
            self._report_to_region(now, outcome.CANCELLED)
        self.finish(now, outcome.CANCELLED if self.head_latency_s < 0.0 else self.code)

    # -- Try

    def wants_tunnel(self) -> bool:
        return self.forward.is_tunnel

    def pinned_connections(self) -> PinnedConnections | None:
        sink = self.forward.sink
        return sink.connection.pinned_connections() if isinstance(sink, Reply) else None

    def has_other_endpoints(self) -> bool:
        return len(self.forward.policy.cluster.endpoints) > 1

    def is_waiting(self) -> bool:
        return not self.over

    def is_repeatable(self) -> bool:
        sink = self.forward.sink
        return isinstance(sink, Reply) and not sink.head.has_body and sink.head.method in (b"GET", b"HEAD")

    def on_connected(self, connection: UpstreamConnection) -> None:
        if self.over:
            if connection.held:
                connection.close()
            else:
                connection.home.on_free(connection)
            return
        self.connection = connection
        self.reused = connection.requests > 0
        self.forward.on_connected(self, connection)

    def on_unreachable(self, code: int, detail: str) -> None:
        if not self.over:
            self.forward.on_try_failed(self, code, detail)

    def on_informational(self, head: ResponseHead) -> None:
        self.forward.on_informational(self, head)

    def on_head(self, head: ResponseHead) -> None:
        if head.flags & UNDELIVERED and self._is_undelivered(head):
            self.sent = False
        if self.prediction is not None:
            self._observe_head(self.prediction, head)
        self.forward.on_head(self, head)

    def _is_undelivered(self, head: ResponseHead) -> bool:
        """Whether the sidecar at the other end of this connection reports that it could not reach its application."""
        if self.connection is None:
            return False
        tag = undelivered.connection_tag(self.connection.local_address())
        return tag != b"" and head.get(undelivered.HEADER) == tag

    def _observe_head(self, prediction: Prediction, head: ResponseHead) -> None:
        now = self.forward.path.clock()
        report = head.get(HEADER)
        if report is not None:
            prediction.stats.set_report(parse_report(report), now, from_header=True)
        if head.status == 101:
            prediction.first_byte(now, outcome.OK)
        elif head.status >= 400:
            prediction.first_byte(now, outcome.LOCAL)  # a rejection's speed says nothing about the request's cost

    def on_body(self, piece: bytes) -> None:
        forward = self.forward
        if forward.winner is self:
            if self.awaits_first_event:
                self.awaits_first_event = False
                self._report_to_region(forward.path.clock(), outcome.OK)
            if self.prediction is not None and self.prediction.waiting:
                self.prediction.first_byte(forward.path.clock(), self.code)
            forward.sink.on_body(piece)
        else:
            forward.on_undecided_body(self, piece)

    def on_flush(self) -> None:
        forward = self.forward
        if forward.winner is self:
            connection = self.connection
            if connection is not None and not connection.reading_paused:
                forward.on_progress(connection)
            forward.sink.on_flush()

    def on_end(self, trailers: list[Field]) -> None:
        self.forward.on_try_end(self, trailers)

    def on_broken(self, code: int, detail: str) -> None:
        if not self.over:
            self.forward.on_try_failed(self, code, detail)

    def on_writable(self) -> None:
        self.forward.on_writable()

    def on_tunnel_data(self, data: bytes) -> None:
        forward, connection = self.forward, self.connection
        forward.sink.on_body(data)
        if connection is None or connection.reading_paused or self.over:
            return
        if connection.deadline > 0.0 or forward.path.buffers.exhausted:
            forward.on_progress(connection)

    def on_tunnel_eof(self) -> None:
        self.forward.sink.on_upstream_eof()

    def on_tunnel_reset(self) -> None:
        self.forward.sink.on_tunnel_reset()
