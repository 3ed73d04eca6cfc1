"""Forwards a request upstream, with retries and hedging, until an attempt receives a response head.

`Forward` makes the decisions, and each `Attempt` uses one endpoint. Nothing is retried once the sink has the response head.
"""

from typing import Any, Final

from agent.core.breaker import STATE_NAMES, CircuitBreaker
from agent.core.http.fields import MCP_SESSION, Field
from agent.core.http.head import RequestHead, ResponseHead
from agent.proxy import flags
from agent.proxy.datapath import DataPath, RoutePolicy
from agent.proxy.reply import Reply
from agent.proxy.routing import endpoint as outcome
from agent.proxy.routing.admission import ADMITTED, BREAKER_OPEN, RULE, Refusal, refusal_of
from agent.proxy.routing.cluster import Cluster
from agent.proxy.routing.endpoint import Endpoint
from agent.proxy.routing.failover import REDIAL_HELPS_S, may_fail_over
from agent.proxy.routing.predictive.cluster import PredictiveCluster
from agent.proxy.routing.predictive.estimator import Prediction
from agent.proxy.sink import Failure, ResponseSink
from agent.proxy.telemetry.request_record import RequestRecord, note_admission, note_attempt, note_response, wire_of_try
from agent.proxy.upstream import timeouts
from agent.proxy.upstream.attempt import Attempt, AttemptOwner
from agent.proxy.upstream.connection import CLOSED, TUNNEL, UpstreamConnection
from agent.proxy.upstream.held_requests import HELD_MAX, HeldRequests
from agent.proxy.upstream.pool import PinnedPool, Pool
from agent.proxy.upstream.private_pools import PrivatePools

IDEMPOTENT: Final = frozenset({b"GET", b"HEAD", b"OPTIONS", b"TRACE", b"PUT", b"DELETE"})
REFUSALS_MAX: Final = 2
"""Refused HTTP/2 streams are resent this often, outside the retry budget: one GOAWAY can refuse many at once."""
REFUSABLE_BYTES_MAX: Final = 4_194_304 + 5
REFUSABLE_S: Final = 2.0
"""For that purpose a body over `retries.body_bytes_max`, up to gRPC's default message size, is kept this long."""
_DENIED: Final = flags.DENIED.encode()


class Forward(AttemptOwner):
    """One request to one service.

    `start` gets admission from the cluster, after a wait in its queue if necessary. `_try` picks an endpoint and starts an `Attempt`, and
    `on_connected` sends the request. A failure or a retryable response may lead to `_retry`, and a slow attempt to a hedge. The first
    acceptable head wins: `on_head` abandons the other attempt and passes the response to the sink. Every ending leads to `_conclude`.
    """

    def __init__(self, path: DataPath, policy: RoutePolicy, cluster: Cluster, sink: ResponseSink, head: RequestHead, wire: bytes) -> None:
        super().__init__(path, policy, sink)
        self.is_tunnel = head.method == b"CONNECT"
        self.cluster = cluster
        self.head = head
        self.wire = wire
        """The serialized head for the upstream."""
        self.retries = policy.retries
        self.priority = 5
        self.hash_key = -1
        self.started = 0.0
        self.attempt: Attempt | None = None
        self.hedge: Attempt | None = None
        self.attempts_started = 0
        self.failed_endpoints: tuple[Endpoint, ...] = ()
        self.refusals = 0
        self.retry_slots = 0
        """Retry budget slots held by this request."""
        self.route_breaker: CircuitBreaker | None = None
        """The route's breaker, from admission until it has this request's outcome."""
        self.admitted = False
        self.over = False
        self.limit_timer: Any = None
        """Enforces the deadline while waiting for a connection. After that, the timer wheel does."""
        self.body: list[bytes] = []
        self.body_bytes = 0
        self.body_kept = True
        self.copy_timer: Any = None
        self.charged = 0
        self.maybe_processed = False
        """Whether an earlier attempt may have reached an application."""
        self.is_repeated = False
        """Whether a default retry has sent it again after that, and `RetryEvidence` awaits the result."""
        self.body_done = not head.has_body
        self.record: RequestRecord | None = None
        """Records decisions for diagnostics. None if recording is disabled."""
        self.upstream = ""
        self.private: PrivatePools | None = None
        self.source = ""
        """The address from which to connect to an endpoint on loopback, if not the default."""
        self.pinned: Endpoint | None = None
        """Replaces the balancer's choice, except in a retry."""
        self.held_in: HeldRequests | None = None

    # -- called by the sink

    def start(self) -> None:
        now = self.path.now
        self.started = now
        self.clients_deadline = self.deadline > 0.0
        if self.policy.request_s > 0.0:
            limit = now + self.policy.request_s
            if self.deadline == 0.0 or limit < self.deadline:
                self.deadline = limit
                self.clients_deadline = False
        held = self._waking() if self.path.waking else None
        if held is not None and len(held.requests) < HELD_MAX:
            self._hold_until_awake(held, now)
        else:
            self._seek_admission(now)

    def _waking(self) -> HeldRequests | None:
        """Return the service's held requests if it has no replica yet."""
        name = self.cluster.name
        return self.path.waking.get(name.partition(":")[0]) if name != "application" else None

    def _hold_until_awake(self, held: HeldRequests, now: float) -> None:
        wait_s = held.hold_s
        if self.deadline > 0.0:
            wait_s = min(wait_s, self.deadline - now)
        if self.policy.first_byte_s > 0.0:
            wait_s = min(wait_s, self.policy.first_byte_s)
        self.held_in = held
        self.timer = self.path.loop.call_later(wait_s, self._end_hold)
        held.add(self, self._end_hold, self.cluster)

    def _end_hold(self) -> None:
        """The service is awake, or the wait is over."""
        self._leave_hold()
        self.stop_timer()
        self._seek_admission(self.path.clock())

    def _leave_hold(self) -> None:
        if self.held_in is not None:
            self.held_in.requests.pop(self, None)
            self.held_in = None

    def _seek_admission(self, now: float) -> None:
        if self.cluster.should_queue(self.priority, self.head.target):
            self._enqueue(now)
        else:
            self._admit(now)

    def _enqueue(self, now: float) -> None:
        cluster = self.cluster
        wait_s = cluster.service.concurrency.queue_timeout
        if self.deadline > 0.0:
            wait_s = min(wait_s, self.deadline - now)
        self._note("queued", len(cluster.queue))
        cluster.queue[self] = self._dequeue
        self.timer = self.path.loop.call_later(wait_s, self._dequeue)

    def _dequeue(self) -> None:
        """A slot is free, or the wait is over."""
        self.cluster.queue.pop(self, None)
        self.stop_timer()
        self._admit(self.path.clock())

    def _admit(self, now: float) -> None:
        breaker = self.policy.breaker
        if breaker is not None and not breaker.admits(now):
            self.cluster.refused[BREAKER_OPEN] += 1
            text = f"the circuit breaker of route {self.policy.settings.breaker_name} is open"
            self._refuse(now, Refusal("CB", text, "the route's breaker is configured"))
            return
        self.route_breaker = breaker
        verdict = self.cluster.admit(now, self.priority, self.head.target)
        if self.record is not None:
            note_admission(self.record, self.cluster, now)
        if verdict != ADMITTED:
            self._refuse(now, refusal_of(verdict))
            return
        self.admitted = True
        self._try(now, None, hedge=False)

    def _refuse(self, now: float, refusal: Refusal) -> None:
        self._note("refused", refusal.flag, refusal.text, refusal.evidence, RULE)
        self._fail(now, outcome.LOCAL, Failure(503, refusal.flag, f"{self.cluster.name}: {refusal.text}", 1.0))

    def _settle(self, now: float, latency_s: float, code: int) -> None:
        """The wait for a response head is over: report to the route's breaker, and offer the slot to the queue."""
        cluster = self.cluster
        breaker = self.route_breaker
        if breaker is not None:
            self.route_breaker = None
            if outcome.record_outcome(breaker, now, latency_s, code, isolated=False):
                cluster.note(now, "route breaker " + STATE_NAMES[breaker.state], route=self.policy.settings.breaker_name)
        if cluster.queue:
            cluster.queue.pop(self, None)
            self.path.loop.call_soon(cluster.resume_queued)

    def write_body(self, piece: bytes) -> bool:
        """Send a chunk of the request body. If this returns False, wait for `on_request_writable`."""
        if self.over:
            return True
        attempt = self.winner if self.winner is not None else self.attempt
        connection = attempt.connection if attempt is not None else None
        self.body_bytes += len(piece)
        if self.body_kept and (connection is None or self._may_keep_body()):
            self.body.append(piece)
        elif self.body_kept:
            self._drop_body()
        if connection is None or connection.state == CLOSED:
            self.charge(self.body_bytes if self.body_kept else 0)
            return self.body_bytes <= self.path.buffers.queue_limit(self.path.http.buffer_bytes_max)
        connection.send_body(self.head, piece)
        self.charge_upload(connection, len(piece))
        return not connection.writing_paused

    def _may_keep_body(self) -> bool:
        """Whether to keep a copy of a body that is being sent, in case it must be sent again."""
        refusable = self._is_refusable()
        buffers = self.path.buffers
        if self.body_bytes <= self.retries.body_bytes_max:
            if self.policy.shards is not None:
                return True  # a redirect to the shard's owner is not optional
            return (refusable or self.head.method in IDEMPOTENT) and buffers.total < buffers.limit * 3 // 4
        if not refusable or self.body_bytes > REFUSABLE_BYTES_MAX or buffers.total > buffers.limit // 2:
            return False
        if self.copy_timer is None:
            self.copy_timer = self.path.loop.call_later(REFUSABLE_S, self._expire_copy)
        return True

    def _is_refusable(self) -> bool:
        """Whether to prepare for a request that comes back unprocessed: from an HTTP/2 server, a gateway or another sidecar."""
        attempt = self.attempt
        if attempt is not None and attempt.multiplexer is not None:
            return True
        buffers = self.path.buffers
        is_worth_keeping = len(self.cluster.endpoints) > 1 or self.body_bytes <= self.retries.body_bytes_max
        return is_worth_keeping and buffers.total < buffers.limit // 4

    def _expire_copy(self) -> None:
        self.copy_timer = None
        attempt = self.attempt
        if attempt is not None and not attempt.over and attempt.connection is not None:
            self._drop_body()
            self.charge_upload(attempt.connection, 0)

    def _drop_body(self) -> None:
        self.body_kept = False
        self.body = []
        if self.copy_timer is not None:
            self.copy_timer.cancel()
            self.copy_timer = None

    def charge_upload(self, connection: UpstreamConnection, written: int) -> None:
        """Count what waits for the upstream against the buffer budget, after writing that many bytes."""
        size = self.body_bytes if self.body_kept else 0
        if connection.writing_paused:
            size = max(size, connection.unsent(), written)  # a partly sent piece stays in memory whole
        self.charge(size)
        self._limit_buffers(connection)

    def on_writable(self) -> None:
        if not self.over:
            self.charge(self.body_bytes if self.body_kept else 0)
        self.sink.on_request_writable()

    def charge(self, size: int) -> None:
        change = size - self.charged
        if change != 0:
            self.charged = size
            self.path.buffers.add(change)

    def end_body(self) -> None:
        """The request body is complete."""
        self.body_done = True
        if self.over or self.attempt is None:
            return
        connection = self.attempt.connection
        if connection is not None and connection.user is self.attempt:
            connection.end_request(self.head, self.sink)
            connection.request_sent = True
            if self.winner is None:
                timeouts.arm_response_limit(self, connection, self.path.clock())

    def pause(self) -> None:
        """Stop reading the response, to apply backpressure from a slow reader."""
        winner = self.winner
        if winner is not None and winner.connection is not None and not winner.over:
            winner.connection.pause_reading()
            winner.connection.deadline = 0.0

    def resume(self) -> None:
        winner = self.winner
        if winner is not None and winner.connection is not None and not winner.over:
            connection = winner.connection
            self._limit_buffers(connection)
            connection.resume_reading()
            timeouts.arm_idle_limit(self, connection, self.path.clock())

    def _limit_buffers(self, connection: UpstreamConnection) -> None:
        buffers = self.path.buffers
        if buffers.exhausted:
            connection.limit_buffers(buffers)

    def on_progress(self, connection: UpstreamConnection) -> None:
        self._limit_buffers(connection)
        timeouts.arm_idle_limit(self, connection, self.path.clock())

    def touch(self) -> None:
        """Restart the tunnel's idle timeout after activity."""
        winner = self.winner
        if winner is not None and winner.connection is not None and winner.connection.deadline > 0.0:
            winner.connection.deadline = self.path.clock() + self.path.client_timeouts.tunnel_idle

    def cancel(self) -> None:
        """Cancel all attempts."""
        if not self.over:
            now = self.path.clock()
            for attempt in (self.attempt, self.hedge):
                if attempt is not None:
                    attempt.abandon(now)
            self._conclude(now, outcome.CANCELLED)

    # -- attempts

    def _pick(self, now: float, avoid: Endpoint | None) -> Endpoint | None:
        predictive = self.policy.predictive
        if predictive is not None:
            return predictive.pick_for(
                now, predictive.estimator.costs.classify_head(self.head), self.hash_key, avoid, self.failed_endpoints
            )
        return self.cluster.pick(now, self.hash_key, avoid, self.failed_endpoints)

    def _predict(self, cluster: PredictiveCluster, attempt: Attempt, now: float) -> None:
        if self.is_tunnel or self.policy.shards is not None:
            return
        prediction = attempt.prediction = Prediction(cluster.estimator, attempt.endpoint, cluster.request)
        prediction.begin(now)
        self._note(
            "prediction",
            attempt.endpoint.address,
            cluster.reason,
            prediction.first_byte_s * 1000 if prediction.measured else None,
            prediction.completion_s * 1000 if prediction.measured else None,
            prediction.confidence,
            prediction.stats.model_version,
        )

    def _has_alternative(self, endpoint: Endpoint, now: float, code: int) -> bool:
        """Whether a retry would go to a different endpoint, or perhaps to another backend of this one."""
        if code == outcome.CONNECT_FAILURE and now < endpoint.redial_helps_until:
            return True
        if self.attempts_started >= len(self.cluster.endpoints):
            return False
        return self.cluster.has_other(endpoint, now, even_busy=code == outcome.CONNECT_FAILURE)

    def _on_no_endpoint(self, now: float) -> None:
        flag, text = self.cluster.explain_none(now)
        if self.record is not None:
            self.record.note("no endpoint", flag, text, self.cluster.explain(now))
        self._fail(now, outcome.LOCAL, Failure(503, flag, text, 1.0))

    def _try(self, now: float, avoid: Endpoint | None, *, hedge: bool, fresh: bool = False) -> None:
        private = self.private
        bound = self.pinned if avoid is None else None
        if private is not None and bound is None and avoid is None and self.policy.shards is None:
            bound = private.endpoint_of(self.cluster)
        failover = self.cluster.failover
        if failover is not None and bound is None and avoid is None and self.policy.shards is None:
            self.cluster.divert(now, self.head.target, self.hash_key)
        endpoint = bound if bound is not None else self._pick(now, avoid)
        if endpoint is None:
            if not hedge:
                self._on_no_endpoint(now)
            return
        self.attempts_started += 1
        attempt = Attempt(self, endpoint, now, self.attempts_started)
        if hedge:
            self.hedge = attempt
        else:
            self.attempt = attempt
        if self.record is not None:
            note_attempt(self.record, self.cluster, endpoint, self.attempts_started, now, hedge)
        if self.policy.predictive is not None and bound is None:
            self._predict(self.policy.predictive, attempt, now)
        endpoint.begin(now)
        if failover is not None:
            attempt.region_call = failover.begin(now, endpoint, self.head.target)
        pool = endpoint.pool or self.path.make_pool(self.cluster, endpoint)
        assert isinstance(pool, Pool)
        if self.source:
            pool = pool.from_source(self.source)
        if private is not None:
            pool = private.pool_for(self.cluster, endpoint, pool)
        elif self.attempts_started == 1 and self.policy.hedge_enabled and self.head.method in (b"GET", b"HEAD"):
            delay_s = self.cluster.hedge_delay(now)
            if delay_s > 0.0:
                self.timer = self.path.loop.call_later(delay_s, self._start_hedge)
        attempt.pool = pool
        if (self.head.http2 or self.policy.always_http2) and self._uses_http2(pool, now):
            self._acquire_stream(pool, attempt, fresh)
        elif fresh or self.is_tunnel or self.head.method in IDEMPOTENT:
            pool.acquire(attempt, fresh or self.is_tunnel)
        else:
            pool.acquire_safely(attempt)
        if attempt.connection is None and self.deadline > 0.0 and not self.over and self.limit_timer is None:
            self.limit_timer = self.path.loop.call_at(self.deadline, self._on_connection_wait_timeout)

    def _uses_http2(self, pool: Pool, now: float) -> bool:
        if self.policy.never_http2 or self.is_tunnel or len(self.head.upgrade) > 0:
            return False
        return self.policy.always_http2 or self.head.grpc or now >= pool.http1_until

    def _acquire_stream(self, pool: Pool, attempt: Attempt, resent: bool) -> None:
        owner = attempt.pinned_connections() if isinstance(pool, PinnedPool) else None
        multiplexer = pool.http2 if owner is None else owner.http2.get(pool)
        if multiplexer is None:
            from agent.proxy.http2.pool import Http2Pool

            multiplexer = Http2Pool(self.path, pool, owner)
            if owner is None:
                pool.http2 = multiplexer
            else:
                owner.http2[pool] = multiplexer
        attempt.multiplexer = multiplexer
        multiplexer.acquire(attempt, not self.policy.always_http2 and not self.head.grpc, resent)

    def request_target(self) -> bytes:
        return self.head.target

    def on_connected(self, attempt: Attempt, connection: UpstreamConnection) -> None:
        """Send the request head and any buffered body on the attempt's connection."""
        head = self.head
        attempt.sent = True
        if not attempt.reused:
            self.cluster.connected(self.path.now, attempt.endpoint)
            if self.route_breaker is not None:
                self.route_breaker.connected()
        connection.begin(attempt, head.method)
        self._limit_buffers(connection)
        connection.may_switch = head.upgrade != b"" and self.body_done
        if head.method == b"CONNECT":
            self._open_tunnel(attempt, connection)
            return
        wire = self.wire if attempt.number == 1 else wire_of_try(self.wire, self.record, attempt.number, self.path.now - self.started)
        connection.send_request(head, wire, self.body, self.body_bytes, self.sink if self.body_done else None)
        if head.has_body:
            connection.request_sent = self.body_done
            if self.body_bytes > 0 and not self._may_keep_body():
                self._drop_body()
            self.charge_upload(connection, self.body_bytes)
            if not self.body_done:
                if self.deadline > 0.0:
                    connection.limit_reason = timeouts.REQUEST
                    self.path.wheel.arm(connection, self.deadline)
                if not connection.writing_paused:
                    self.sink.on_request_writable()
                return
        timeouts.arm_response_limit(self, connection, self.path.clock())

    def _on_connection_wait_timeout(self) -> None:
        self.limit_timer = None
        if self.over or self.winner is not None:
            return
        for attempt in (self.attempt, self.hedge):
            if attempt is not None and not attempt.over and attempt.connection is not None:
                return
        now = self.path.clock()
        for attempt in (self.attempt, self.hedge):
            if attempt is not None:
                attempt.abandon(now)
        self._fail(now, outcome.LOCAL, Failure(504, timeouts.late_flag(self), timeouts.WAIT))

    def _open_tunnel(self, attempt: Attempt, connection: UpstreamConnection) -> None:
        now = self.path.clock()
        attempt.head_latency_s = now - attempt.started
        connection.state = TUNNEL
        self.winner = attempt
        attempt.answer(self.cluster, now, self.head.target)
        self.upstream = attempt.endpoint.address
        self._settle(now, attempt.head_latency_s, attempt.code)
        timeouts.arm_idle_limit(self, connection, now)
        self.sink.on_connected()
        if not self.over:
            connection.begin_tunnel()

    def _start_hedge(self) -> None:
        self.timer = None
        now = self.path.clock()
        if self.over or self.winner is not None or self.attempt is None or not self.body_done or not self.body_kept:
            return
        if not self.cluster.budget.try_start():
            self._note("hedge refused", "retry budget spent")
            return
        self.retry_slots += 1
        self.policy.counters.hedges += 1
        self._try(now, self.attempt.endpoint, hedge=True)

    def on_informational(self, attempt: Attempt, head: ResponseHead) -> None:
        if self.winner is None and self.hedge is None:
            self.sink.on_informational(head)

    def on_head(self, attempt: Attempt, head: ResponseHead) -> None:
        """Forward an attempt's response head, or retry."""
        now = self.path.clock()
        latency = now - attempt.started
        attempt.head_latency_s = latency
        status = head.status
        if status >= 500:
            attempt.code = outcome.GATEWAY_ERROR if 502 <= status <= 504 else outcome.SERVER_ERROR
            if status == 503:
                attempt.retry_after_s = self.path.retry_after_s(head)
        elif status == 429:
            attempt.code = outcome.OVERLOADED
            attempt.retry_after_s = self.path.retry_after_s(head)
        elif status >= 400:
            attempt.is_rejection = True
        if (status == 403 or self.head.grpc) and head.get(b"x-pilotfish-reason") == _DENIED:
            self.policy.counters.denied += 1
        if self.path.plugins.upstream_hooks:
            self.path.plugins.upstream_result(self.cluster.name, attempt.endpoint.address, attempt.code, latency, attempt.number)
        retriable = (status >= 400 and self.policy.retries_status(status)) or self._retries_call(attempt)
        code = attempt.code
        if not attempt.sent and self.policy.retries_outcome(outcome.CONNECT_FAILURE):  # the endpoint's sidecar could not connect
            retriable = True
            code = outcome.CONNECT_FAILURE
        # A gateway that refuses a request also closes its port, so a new connection to the same address may reach another.
        may_redial = code == outcome.CONNECT_FAILURE and not head.keep_alive
        if retriable and self._discard_for_retry(attempt, now, status, code, may_redial):
            return
        if attempt.number > 1 and status < 500 and not self.maybe_processed and attempt.endpoint in self.failed_endpoints:
            attempt.endpoint.redial_helps_until = now + REDIAL_HELPS_S
        self.winner = attempt
        if not attempt.sent and not self.maybe_processed and isinstance(self.sink, Reply):
            self.sink.pass_on_undelivered(head)
        if attempt.region_call is not None and status == 200 and self.head.method == b"POST":
            # A model server sends this head even if its engine hangs. A GET's stream is a subscription, which may well be silent.
            attempt.awaits_first_event = (head.get(b"content-type") or b"").startswith(b"text/event-stream")
        attempt.answer(self.cluster, now, self.head.target)
        self.upstream = attempt.endpoint.address
        self._settle(now, latency, attempt.code)
        loser = self.hedge if attempt is self.attempt else self.attempt
        if loser is not None:
            loser.abandon(now)
        self.stop_timer()
        if self.head.has_body:
            self._drop_body()  # nothing is resent once the response has started
            if attempt.connection is not None and not attempt.connection.writing_paused:
                self.charge(0)
        if status == 101 and attempt.connection is not None:
            timeouts.arm_idle_limit(self, attempt.connection, now)
        if head.flags & MCP_SESSION and status < 300:
            self.cluster.state_owners().remember(head.get(b"mcp-session-id") or b"", self.upstream)
        if self.record is not None:
            note_response(self.record, self.upstream, status, attempt.number, now)
        self.sink.on_response(head)

    def _retries_call(self, attempt: Attempt) -> bool:
        """Whether this is an UNAVAILABLE gRPC call that the route asks to resend."""
        return self.policy.retries_grpc and self.head.grpc and attempt.code == outcome.GATEWAY_ERROR

    def _discard_for_retry(self, attempt: Attempt, now: float, status: int, code: int, may_redial: bool) -> bool:
        """Discard a retryable response. Returns False if no other attempt is possible, so it must be forwarded."""
        other = self.hedge if attempt is self.attempt else self.attempt
        waits = other is not None and not other.over
        if not waits:
            if self.policy.default_retries and not may_redial and not self._has_alternative(attempt.endpoint, now, code):
                return False
            if attempt.retry_after_s > 0.0 and not self.cluster.has_other(attempt.endpoint, now):
                return False  # the only available endpoint asked for a delay
            if not self._reserve_retry(attempt, now, code):
                return False
        self._discard(attempt, now, status)
        if not waits:
            self._retry(attempt, now)
        return True

    def _discard(self, attempt: Attempt, now: float, status: int) -> None:
        self.maybe_processed = self.maybe_processed or attempt.sent
        self._note("response discarded", attempt.endpoint.address, status)
        attempt.finish(now, attempt.code)
        if attempt.connection is not None:
            attempt.connection.close()

    def on_try_end(self, attempt: Attempt, trailers: list[Field]) -> None:
        now = self.path.clock()
        attempt.finish(now, attempt.code)
        if self.winner is attempt and not self.over:
            self._conclude(now, attempt.code)
            self.sink.on_end(trailers)

    def on_try_failed(self, attempt: Attempt, code: int, detail: str) -> None:
        """Handle an attempt that ended without a complete response."""
        now = self.path.clock()
        # A pooled connection that the upstream had just closed does not count against its health.
        stale = attempt.reused and code == outcome.RESET and attempt.head_latency_s < 0.0
        self.maybe_processed = self.maybe_processed or attempt.sent
        if attempt.refused:
            self.refusals += 1
            stale = self.refusals <= REFUSALS_MAX
        attempt.finish(now, outcome.CANCELLED if stale else timeouts.attributed_outcome(self, attempt, code, detail))
        if self.over:
            return
        self._note("try failed", attempt.endpoint.address, outcome.NAMES[code], detail)
        if self.winner is attempt:
            self._conclude(now, code)
            self.sink.on_abort(Failure(502, timeouts.flag_of(code), detail))
            return
        if self.winner is not None:
            return
        if self.path.plugins.upstream_hooks:
            self.path.plugins.upstream_result(self.cluster.name, attempt.endpoint.address, code, now - attempt.started, attempt.number)
        other = self.hedge if attempt is self.attempt else self.attempt
        if other is not None and not other.over:
            return  # the other hedged attempt is still in flight
        if stale and (attempt.refused or self.head.method in IDEMPOTENT) and self.body_kept:
            self.attempts_started -= 1
            self._try(now, attempt.endpoint if attempt.refused else None, hedge=False, fresh=True)
            return
        self._retry_or_fail(attempt, now, code, detail)

    def _retry_or_fail(self, attempt: Attempt, now: float, code: int, detail: str) -> None:
        """Retry or fail the request after all attempts so far have failed."""
        if self.policy.retries_outcome(code) and self._reserve_retry(attempt, now, code):
            self._retry(attempt, now)
        else:
            failure = timeouts.failure_of(self, code, detail)
            failure.unprocessed = attempt.refused and not self.maybe_processed and isinstance(self.sink, Reply)
            self._fail(now, outcome.CANCELLED if failure.unprocessed else timeouts.attributed_outcome(self, attempt, code, detail), failure)

    def _reserve_retry(self, attempt: Attempt, now: float, code: int) -> bool:
        """Return whether another attempt is allowed. If it counts against the retry budget, take its slot."""
        if self.over or (self.deadline > 0.0 and now >= self.deadline):
            return False
        if self.attempts_started > self.retries.attempts and not self._may_fail_over(attempt, now, code):
            return False
        is_repeatable = self.head.method in IDEMPOTENT or self._retries_call(attempt)
        if attempt.sent and (not is_repeatable or self.body_bytes > self.retries.body_bytes_max):
            return False
        if not self.body_kept and (attempt.sent or self.body_bytes):
            return False
        if (
            code == outcome.CONNECT_FAILURE
            and self.retries.budget_min > 0
            and (now < attempt.endpoint.redial_helps_until or self.cluster.has_other(attempt.endpoint, now, even_busy=True))
        ):
            return True  # adds no load, and one failed dial of a shared connection fails more requests than any budget covers
        if attempt.sent and self.policy.default_retries and not self._may_repeat(now):
            return False
        if not self.cluster.budget.try_start():
            self.policy.counters.retries_over_budget += 1
            self._note("retry refused", "retry budget spent")
            return False
        self.retry_slots += 1
        self.is_repeated = self.is_repeated or (attempt.sent and self.policy.default_retries)
        return True

    def _may_repeat(self, now: float) -> bool:
        evidence = self.cluster.retry_evidence
        if self.is_repeated:
            self.is_repeated = False
            evidence.record(helped=False)
        if evidence.allows_retry(now):
            return True
        self._note("retry refused", "recent retries failed on other endpoints too")
        return False

    def _may_fail_over(self, attempt: Attempt, now: float, code: int) -> bool:
        """Whether to exceed the default number of retries, because several replicas may have stopped at once."""
        if code != outcome.CONNECT_FAILURE or not self.policy.default_retries:
            return False
        return may_fail_over(self.attempts_started, now - self.started) and self._has_alternative(attempt.endpoint, now, code)

    def _retry(self, attempt: Attempt, now: float) -> None:
        self.policy.counters.retries += 1
        attempt.connection = None  # so that `write_body` keeps all that arrives during the backoff
        self.stop_timer()
        delay_s = self.cluster.backoff(self.retries, self.attempts_started)
        if self.deadline > 0.0:
            delay_s = min(delay_s, self.deadline - now)
        self._note("retry", round(delay_s * 1000, 3))
        avoid = attempt.endpoint
        self.failed_endpoints += (avoid,)
        self.timer = self.path.loop.call_later(delay_s, self._retry_now, avoid)

    def _retry_now(self, avoid: Endpoint) -> None:
        self.timer = None
        if not self.over:
            self._try(self.path.clock(), avoid, hedge=False)

    # -- completion

    def _fail(self, now: float, code: int, failure: Failure) -> None:
        is_unreachable = failure.flag in (flags.UPSTREAM_UNREACHABLE, flags.NO_HEALTHY)
        failure.undelivered = is_unreachable and not self.maybe_processed and isinstance(self.sink, Reply)
        if not self.maybe_processed and self._waking() is not None:
            failure.retry_after_s = max(failure.retry_after_s, 1.0)
        self._conclude(now, code)
        self.sink.on_failed(failure)

    def _conclude(self, now: float, code: int) -> None:
        self.over = True
        self._leave_hold()
        self.stop_timer()
        if self.limit_timer is not None:
            self.limit_timer.cancel()
            self.limit_timer = None
        while self.retry_slots:
            self.retry_slots -= 1
            self.cluster.budget.finish()
        if self.is_repeated:
            self.is_repeated = False
            self.cluster.retry_evidence.record(helped=code == outcome.OK)
        if self.admitted:
            self.admitted = False
            winner = self.winner
            latency = winner.head_latency_s if winner is not None else now - self.started
            is_answered = winner is not None and winner.answered
            self.cluster.done(now, latency, code, is_answered, self.policy.breaker is not None, self.head.target)
        self._settle(now, now - self.started, code)
        if self.head.has_body:
            self._drop_body()
        self.charge(0)
        # Break reference cycles, so that everything is freed without the garbage collector.
        self.attempt = None
        self.hedge = None
        self.winner = None

    def _note(self, step: str, *details: Any) -> None:
        if self.record is not None:
            self.record.note(step, *details)
