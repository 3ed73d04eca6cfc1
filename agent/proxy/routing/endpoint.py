"""One address of a service: its health, load and balancing cost."""

from hashlib import blake2b
from math import exp
from sys import intern
from typing import Final

from agent.core.breaker import HALF_OPEN, SLOW_CONNECT_S, CircuitBreaker
from agent.core.breaker_config import Breaker
from agent.core.statuses import EndpointCondition, EndpointStatus
from agent.proxy.routing.config import Balance, Outlier

OK: Final = 0
SERVER_ERROR: Final = 1
"""500, 501, 505 and up."""
GATEWAY_ERROR: Final = 2
"""502, 503, 504, or a malformed response."""
CONNECT_FAILURE: Final = 3
RESET: Final = 4
TIMEOUT: Final = 5
OVERLOADED: Final = 6
"""429."""
CANCELLED: Final = 7
"""The client disconnected or a hedge won. Does not count against the endpoint."""
LOCAL: Final = 8
"""One of the agent's own limits was reached. Does not count against the endpoint."""
NON_FAILURE_OUTCOMES: Final = (OK, CANCELLED, LOCAL)
NAMES: Final = (
    "ok",
    "server-error",
    "gateway-error",
    "connect-failure",
    "reset",
    "timeout",
    "overloaded",
    "cancelled",
    "local",
)

FAILURE_FACTOR: Final = 5.0
"""A failure is recorded as this multiple of the endpoint's current latency."""
FAILURE_MAX_S: Final = 10.0
"""Upper bound on the failure penalty, unless the request actually took longer."""
FAILURE_MIN_S: Final = 0.5
"""Lower bound on the failure penalty, so that failing fast does not attract traffic (see linkerd2 issue 7282)."""
THROTTLED_MIN: Final = 3
"""A 429, or a 503 with Retry-After, may concern one caller or route. Only this many in a row suggest that the endpoint refuses everyone."""
THROTTLE_PAUSE_MIN_S: Final = 1.0
THROTTLE_PAUSE_MAX_S: Final = 8.0
"""Such an endpoint is skipped for a pause that doubles between these bounds. Retry-After can only shorten it."""
SHARE_WEIGHT: Final = 1 / 16
"""The weight of the latest result in an endpoint's shares of errors and failures."""
SHARE_MIN: Final = 0.001
SHARE_MARGIN: Final = 0.15
"""Smaller differences between two endpoints' shares of errors are noise."""
CHANCE_MAX: Final = 0.0001
"""A run of failures is the endpoint's own fault if the better endpoints have such a run with less than this probability."""
USUAL_SHARE_MAX: Final = 0.25
"""If they fail more often than this, failures come in clumps, and no run is evidence."""
OWN_FAILURES_MIN: Final = 3
"""An endpoint is at fault after this many consecutive failures of an operation that succeeds on the other endpoints."""
LATENCY_WEIGHT: Final = 0.2
"""The weight of the latest response in an endpoint's displayed latency."""
STREAM_S: Final = 0.1
"""A response whose body lasts longer than this is a stream."""
STREAM_SCORE_MAX: Final = 8
DECAY_S: Final = 10.0
"""The time constant of the peak-EWMA latency (linkerd's default)."""


class EndpointSpec:
    """An endpoint's address and metadata, from the configuration, DNS or a cluster member."""

    __slots__ = ("host", "identity", "name", "origin", "port", "region", "weight", "zone")

    def __init__(
        self,
        host: str,
        port: int,
        weight: int = 1,
        zone: str = "",
        region: str = "",
        origin: str = "static",
        identity: str = "",
        name: str = "",
    ) -> None:
        self.identity = identity
        """If set, connect with mTLS and expect this identity."""
        self.name = name
        """The DNS name that resolved to `host`, for TLS."""
        self.host = host
        self.port = port
        """0 for a Unix socket, whose path is `host`."""
        self.weight = weight
        self.zone = zone
        self.region = region
        """Empty means the agent's own region."""
        self.origin = origin
        """The endpoint's source: ``static``, ``dns`` or ``member NAME``."""

    @property
    def address(self) -> str:
        """``host:port``, ``[v6]:port`` or ``unix:/path``, as an interned string."""
        if self.port == 0:
            return intern(f"unix:{self.host}")
        return intern(f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}")


class EndpointSignals:
    """The state that a cluster shares with its endpoints."""

    def __init__(self) -> None:
        self.dirty = True
        """Makes the cluster refresh before its next pick."""
        self.has_new_failure = False
        self.usual_failure_share = 0.0
        """How often the better endpoints fail. A broken route or a bad request fails on all of them."""

    def is_unusual(self, failures: int) -> bool:
        """Whether this many failures in a row show that an endpoint is worse than the others."""
        share = self.usual_failure_share
        return share <= USUAL_SHARE_MAX and share**failures < CHANCE_MAX


class Endpoint:
    """The state of one endpoint. The data path reports outcomes to it, and `Cluster` uses it for balancing."""

    def __init__(
        self, spec: EndpointSpec, balance: Balance, breaker: Breaker, outlier: Outlier, board: EndpointSignals, now: float
    ) -> None:
        self.address = spec.address
        self.host = spec.host
        self.port = spec.port
        self.weight = spec.weight
        self.zone = spec.zone
        self.region = spec.region
        self.origin = spec.origin
        self.identity = spec.identity
        self.name = spec.name
        self.pool: object | None = None
        """The data path's connections to it."""
        self.share = 1.0
        """Its weight over the mean weight of the cluster."""
        self.in_flight = 0
        self.initial_s = balance.ewma_initial
        self.ewma_s = balance.ewma_initial
        self.ewma_at = now
        self.response_s = -1.0
        """The moving average of its time to a response head, without penalties. Negative until it has responded."""
        self.measured = False
        """Whether `ewma_s` is based on a request. An unmeasured endpoint has zero cost while idle."""
        self.is_penalized = False
        """Whether `ewma_s` still reflects a failed or abandoned request instead of a response."""
        self.streams = 0
        """Rises with each stream and falls with each other response. Above 0, most recent responses were streams."""
        self.breaker = CircuitBreaker(breaker)
        self.healthy = True
        """The result of active health checks."""
        self.ejected_until = 0.0
        self.ejections = 0
        """The ejection time multiplier. It decreases while the endpoint stays healthy."""
        self.ejected_total = 0
        self.ejected_at = 0.0
        self.others_latency_s = 0.0
        """The other endpoints' latency before they took over its traffic."""
        self.busy_until = 0.0
        """Retry-After of its last 503, unless a call has succeeded since. Retries avoid it until then."""
        self.consecutive_throttled = 0
        self.throttled_until = 0.0
        self.throttle_pause_s = 0.0
        self.ramp_from = 0.0
        """When slow start began, or 0 once it has finished."""
        self.requests = 0
        self.failures = 0
        self.failure_share = 0.0
        """The share of its recent calls that failed after connecting."""
        self.error_share = 0.0
        """The same, including those that it rejected with a 4xx or a gRPC error."""
        self.consecutive_5xx = 0
        self.consecutive_gateway = 0
        self.own_failures = 0
        """Those of the latest run whose operation no other endpoint has failed. `own_operation` is the last of them."""
        self.own_operation = 0
        self.failing_since = 0.0
        self.failed_at = 0.0
        """The first and the latest of the `consecutive_5xx`."""
        self.setbacks = 0
        """Failures and pauses for 429s in a row, the latest at `setback_at`."""
        self.setback_at = 0.0
        self.refuses_connections = False
        """Its latest result was a connection that failed quickly, as during a restart."""
        self.redial_helps_until = 0.0
        """It has recently accepted a request that it had refused, as a load balancer with a failed backend does."""
        self.window_requests = 0
        self.window_failures = 0
        self.window_latency_s = 0.0
        self.ramp = 1.0
        """The fraction of its weight that slow start currently allows."""
        self.idle_load = 1.0
        """Baseline load when idle: 1, or more if it reports load from other clients (`peer_reports.RemoteLoads`)."""
        self.usable = True
        """As of the cluster's last refresh, like the next two."""
        self.in_panic = False
        """Whether its health is ignored, because too few endpoints are healthy."""
        self.is_candidate = True
        """Whether it may get a request that no usable endpoint can take, even if it is ejected."""
        self.rank = 0
        """Its region's place in the order of preference."""
        self._outlier = outlier
        self._signals = board

    def inherit(self, old: Endpoint, slow_start: bool) -> None:
        """Copy the state of the same address across a reload. In-flight requests stay with the old instance."""
        self.pool = old.pool
        self.ewma_s = old.ewma_s
        self.ewma_at = old.ewma_at
        self.response_s = old.response_s
        self.measured = old.measured
        self.is_penalized = old.is_penalized
        self.streams = old.streams
        self.healthy = old.healthy
        self.ejected_until = old.ejected_until
        self.ejections = old.ejections
        self.ejected_total = old.ejected_total
        self.ejected_at = old.ejected_at
        self.failure_share = old.failure_share
        self.error_share = old.error_share
        self.others_latency_s = old.others_latency_s
        self.busy_until = old.busy_until
        self.throttled_until = old.throttled_until
        self.idle_load = old.idle_load
        self.requests = old.requests
        self.failures = old.failures
        self.breaker.inherit(old.breaker)
        if slow_start:
            self.ramp = old.ramp
            self.ramp_from = old.ramp_from

    def begin(self, now: float) -> None:
        """Record the start of a request."""
        self.in_flight += 1
        self.requests += 1

    def connected(self) -> None:
        """A new connection to it succeeded."""
        if self.breaker.connected():
            self._signals.dirty = True

    def answered(self, now: float, latency_s: float) -> None:
        """Record a successful response head.

        A half-open probe succeeds at this point, because waiting for a long stream or WebSocket to end would block other requests.
        """
        self.consecutive_throttled = 0
        self.busy_until = 0.0
        if self.breaker.state == HALF_OPEN and self.breaker.record(now, ok=True, latency_s=latency_s):
            self._signals.dirty = True

    def finish(
        self, now: float, latency_s: float, outcome: int, retry_after_s: float = 0.0, answered: bool = False, isolated: bool = False
    ) -> None:
        """Record the end of a request started with `begin`.

        `latency_s` is the time to the response head or failure. `answered` means that the head was already recorded. `isolated` means that
        the route has its own breaker, so this one counts only connection failures.
        """
        self.in_flight -= 1
        breaker = self.breaker
        already_recorded = answered and breaker.state == HALF_OPEN
        if outcome <= GATEWAY_ERROR or outcome == OVERLOADED:
            average_s = self.response_s
            self.response_s = latency_s if average_s < 0.0 else average_s + LATENCY_WEIGHT * (latency_s - average_s)
        if outcome == OK:
            self.consecutive_5xx = 0
            self.consecutive_gateway = 0
            if self.failure_share > 0.0:
                self.failure_share = _next_share(self.failure_share, counts=False)
            if self.setbacks:
                self._recovered()
            self.window_requests += 1
            self.window_latency_s += latency_s
            self._observe(now, latency_s)
            if self.is_penalized and self.ewma_s <= 2.0 * latency_s:
                self.is_penalized = False
            judged_s = 0.0 if isolated else latency_s
            if breaker.enabled and not already_recorded and breaker.record(now, ok=True, latency_s=judged_s):
                self._signals.dirty = True
            return
        if outcome == CANCELLED or outcome == LOCAL:
            if outcome == CANCELLED and latency_s > self.ewma_s:
                self._observe(now, latency_s)  # it took at least that long
                self.is_penalized = True
            if breaker.probes_out and not already_recorded:
                breaker.release()
                self._signals.dirty = True
            return
        if outcome != CONNECT_FAILURE:
            self.error_share = _next_share(self.error_share, counts=True)
        if outcome == OVERLOADED:
            self.window_requests += 1
            self._throttled(now, retry_after_s)
        else:
            self._failed(now, latency_s, outcome, retry_after_s)
        if record_outcome(breaker, now, latency_s, outcome, isolated=isolated):
            self._signals.dirty = True

    def record_body(self, seconds: float, *, is_rejection: bool = False) -> None:
        """Record the time from a response's head to its end, unless it was a failure. A rejection blames the request, as a 404 does."""
        if is_rejection or self.error_share > 0.0:
            self.error_share = _next_share(self.error_share, counts=is_rejection)
        if seconds > STREAM_S:
            if self.streams < STREAM_SCORE_MAX:
                self.streams += 1
        elif self.streams > -STREAM_SCORE_MAX:
            self.streams -= 1

    def _throttled(self, now: float, retry_after_s: float) -> None:
        """Record a request to slow down. Its effect on other callers is brief, because it may be about one user's quota."""
        self.consecutive_throttled += 1
        if self.consecutive_throttled < THROTTLED_MIN or now < self.throttled_until:
            return
        is_first_pause = self.consecutive_throttled == THROTTLED_MIN
        self.throttle_pause_s = THROTTLE_PAUSE_MIN_S if is_first_pause else min(2.0 * self.throttle_pause_s, THROTTLE_PAUSE_MAX_S)
        self.throttled_until = now + min(self.throttle_pause_s, retry_after_s or THROTTLE_PAUSE_MAX_S)
        self.setbacks += 1
        self.setback_at = now
        self._signals.dirty = True
        if not self.measured:
            self._observe(now, FAILURE_MIN_S)  # otherwise its cost would stay zero

    def _recovered(self) -> None:
        """The first success after a setback. A server that has restarted is as good as new."""
        self.setbacks = 0
        if self.refuses_connections:
            self.refuses_connections = False
            self.forget_latency()

    def _failed(self, now: float, latency_s: float, outcome: int, retry_after_s: float) -> None:
        is_refused = outcome == CONNECT_FAILURE and latency_s < SLOW_CONNECT_S
        if outcome == CONNECT_FAILURE or self.is_to_blame(self.consecutive_5xx + 1):
            self._penalize(now, latency_s, is_refused)
            if retry_after_s > 0.0:
                self._throttled(now, retry_after_s)
        else:
            self._observe(now, latency_s)
        self.refuses_connections = is_refused
        if outcome != CONNECT_FAILURE:
            self.failure_share = _next_share(self.failure_share, counts=True)
            self._signals.has_new_failure = True
        if retry_after_s > 0.0:
            self.busy_until = max(self.busy_until, now + retry_after_s)
        self.window_requests += 1
        self.failures += 1
        self.window_failures += 1
        if now < self.ejected_until:
            return  # calls that were in flight at the ejection must not earn another
        if self.consecutive_5xx == 0:
            self.failing_since = now
        self.failed_at = now
        self.consecutive_5xx += 1
        self.consecutive_gateway = self.consecutive_gateway + 1 if outcome != SERVER_ERROR else 0
        outlier = self._outlier
        if outlier.enabled and (
            0 < outlier.consecutive_5xx <= self.consecutive_5xx or 0 < outlier.consecutive_gateway <= self.consecutive_gateway
        ):
            self._signals.dirty = True

    def is_to_blame(self, failures: int) -> bool:
        """Whether a run of this many failures is evidence against the endpoint."""
        return self.own_failures >= OWN_FAILURES_MIN or self._signals.is_unusual(failures)

    def _penalize(self, now: float, latency_s: float, is_refused: bool) -> None:
        # Refused connections cost a call almost nothing. A compounding penalty would keep the endpoint idle long after its restart.
        factor = 1.0 if is_refused and self.refuses_connections else FAILURE_FACTOR
        self._observe(now, max(latency_s, min(factor * self.ewma_s, FAILURE_MAX_S), FAILURE_MIN_S))
        self.is_penalized = True
        self.setbacks += 1
        self.setback_at = now

    def _observe(self, now: float, latency_s: float) -> None:
        """Update the peak EWMA, which rises immediately and decays with time (as in Finagle and linkerd2-proxy)."""
        if not self.measured:
            self.measured = True
            self.ewma_s = min(latency_s, 60.0)
        elif latency_s > self.ewma_s:
            # Capped, so that repeated failure penalties cannot compound without bound.
            self.ewma_s = min(latency_s, 60.0)
        else:
            weight = exp((self.ewma_at - now) / DECAY_S) if now > self.ewma_at else 1.0
            if weight > 0.95:
                weight = 0.95  # at high request rates, time-based decay would give samples almost no weight
            self.ewma_s = self.ewma_s * weight + latency_s * (1.0 - weight)
        self.ewma_at = now

    def half_open_on_reports(self, now: float) -> bool:
        """Make the breaker half-open because peers report failures. Returns False if local observations take precedence."""
        if not self.breaker.half_open_on_reports(now):
            return False
        self._signals.dirty = True
        return True

    def forget_failures(self) -> None:
        """Discard the counts toward an ejection."""
        self.consecutive_5xx = 0
        self.consecutive_gateway = 0

    def forget_latency(self) -> None:
        """Discard latency history when the endpoint returns to service."""
        self.measured = False
        self.ewma_s = self.initial_s
        self.is_penalized = False
        self.setbacks = 0

    def errs_more_than(self, other: Endpoint) -> bool:
        """Errors are quick, so such an endpoint looks fast and idle. A balancer must not move a request from `other` to it."""
        return self.error_share > other.error_share + SHARE_MARGIN

    def may_relieve(self, nearer: Endpoint) -> bool:
        """Whether a request may spill here because `nearer` is costly. Failures send none to another region in this way."""
        if self.rank > nearer.rank and (nearer.is_penalized or nearer.failure_share > 0.0):
            return False
        return not self.errs_more_than(nearer)

    def cost(self, now: float) -> float:
        """Return peak EWMA × weighted outstanding requests. An unused endpoint's latency decays with time.

        An idle, unmeasured endpoint has zero cost (as in Finagle's PeakEwma). It gets one request immediately, and a concurrent second one
        only if the others are slower than `ewma_initial`.
        """
        if not self.measured and self.in_flight == 0:
            return 0.0
        idle_s = now - self.ewma_at
        ewma = self.ewma_s
        if idle_s > DECAY_S:
            ewma *= exp((DECAY_S - idle_s) / DECAY_S)
        # Weight scales only the outstanding requests. The weighted draw of candidates already covers the idle case.
        return (ewma + 0.0001) * (self.in_flight / (self.share * self.ramp) + self.idle_load)

    def undecayed_cost(self) -> float:
        """Like `cost`, for rarely used endpoints: no decay, and the initial latency while unmeasured."""
        return (self.ewma_s + 0.0001) * (self.in_flight / (self.share * self.ramp) + self.idle_load)

    def load(self, now: float) -> float:
        """Requests outstanding for its weight. Recent failures in a row count as outstanding: failing fast must not look idle."""
        outstanding = self.in_flight
        if self.setbacks and now - self.setback_at < DECAY_S:
            outstanding += self.setbacks
        return outstanding / (self.share * self.ramp)

    def condition(self, now: float) -> EndpointCondition:
        """Its state as operators see it. Unlike `usable`, this needs no refresh, and ignores panic mode."""
        if self.ejected_until > now:
            return "ejected"
        if not self.healthy:
            return "unhealthy"
        if self.breaker.state_name(now) == "open":
            return "breaker open"
        return "throttled" if self.throttled_until > now else "usable"

    def row(self, now: float) -> EndpointStatus:
        """Return this endpoint's row in `/clusters`."""
        return {
            "address": self.address,
            "zone": self.zone,
            "region": self.region,
            "origin": self.origin,
            "weight": self.weight,
            "condition": self.condition(now),
            "usable": self.usable,
            "healthy": self.healthy,
            "ejected_for_s": round(max(self.ejected_until - now, 0.0), 3),
            "ejections": self.ejected_total,
            "breaker": self.breaker.state_name(now),
            "latency_ms": round(self.response_s * 1000, 3) if self.response_s >= 0.0 else None,
            "ewma_ms": round(self.ewma_s * 1000, 3),
            "measured": self.measured,
            "in_flight": self.in_flight,
            "cost": round(self.cost(now), 6),
            "requests": self.requests,
            "failures": self.failures,
            "consecutive_failures": self.consecutive_5xx,
        }


def _next_share(share: float, *, counts: bool) -> float:
    """Update a moving average with one result."""
    share += SHARE_WEIGHT * ((1.0 if counts else 0.0) - share)
    return share if share >= SHARE_MIN else 0.0


def record_outcome(breaker: CircuitBreaker, now: float, latency_s: float, outcome: int, *, isolated: bool) -> bool:
    """Report a finished call to a breaker; True when its state changed. isolated: the route's own breaker judges the response."""
    if outcome == CANCELLED or outcome == LOCAL:
        breaker.release()
        return False
    if isolated and outcome != CONNECT_FAILURE:
        return breaker.record(now, ok=True, latency_s=0.0)
    if outcome == OK or outcome == OVERLOADED:
        return breaker.record(now, ok=True, latency_s=latency_s)
    return breaker.record_failure(now, outcome == CONNECT_FAILURE, latency_s)


def hash_of(value: bytes) -> int:
    """Return a 64-bit hash that is stable across processes. BLAKE2b takes about 1 µs; FNV-1a in Python takes 0.2 µs per byte."""
    return int.from_bytes(blake2b(value, digest_size=8).digest(), "little")
