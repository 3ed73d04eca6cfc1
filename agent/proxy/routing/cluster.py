"""Per-service admission control, endpoint selection and retry timing.

A pick compares two endpoints, never all. `agent.proxy.routing.endpoint_set` determines which are eligible.
"""

from bisect import bisect_left
from collections import OrderedDict
from collections.abc import Callable
from itertools import accumulate
from math import log2
from typing import Any, Final

from agent.core.backoff import exponential_delay_s
from agent.core.breaker import CLOSED, HALF_OPEN, STATE_NAMES, CircuitBreaker
from agent.core.breaker_config import Breaker
from agent.core.statuses import EndpointStatus, UpstreamStatus
from agent.proxy.routing.admission import ADMITTED, BREAKER_OPEN, CONFIGURED_LIMIT, QUEUE_TOO_LONG, REQUESTS_MAX, VERDICTS
from agent.proxy.routing.balance import Chooser
from agent.proxy.routing.concurrency import ConcurrencyLimit
from agent.proxy.routing.config import Retries, Service
from agent.proxy.routing.endpoint import CANCELLED, LOCAL, NON_FAILURE_OUTCOMES, OK, TIMEOUT, Endpoint, record_outcome
from agent.proxy.routing.endpoint_set import EndpointSet
from agent.proxy.routing.stall import operation_of

SPILL_FACTOR: Final = 3.0
"""A request spills to a remote endpoint if the local one costs this many times as much. Local costs below `ewma_initial` are not compared,
because a few milliseconds do not justify leaving the zone.
"""
AVAILABLE: Final = ("usable", "throttled")
"""A throttled endpoint is only avoided for a few seconds, and only while there are others."""
PICKS_MAX: Final = 4
HASHED_PICKS_MAX: Final = 32
"""The keys of a failed region must land on one endpoint each, even if that region has most of the ring."""
FUTILE_MAX: Final = 3
PROBE_EVERY: Final = 10
FUTILE_LASTS_S: Final = 60.0
BUCKETS: Final = 160
_PER_OCTAVE: Final = 8
_LOWEST_S: Final = 0.00005
IDS_MAX: Final = 16_384
HEDGE_DELAY_MIN_S: Final = 0.005


class StateOwners:
    """Remembers which endpoint holds a piece of server-side state, such as an MCP session or a stored model response.

    Keeps hashes of the most recently used ids, which may be secret. A forgotten id costs a search, not an error.
    """

    def __init__(self) -> None:
        self._addresses: OrderedDict[int, str] = OrderedDict()

    def address_of(self, state_id: bytes) -> str:
        return self._addresses.get(hash(state_id), "")

    def remember(self, state_id: bytes, address: str) -> None:
        key = hash(state_id)
        self._addresses[key] = address
        self._addresses.move_to_end(key)
        if len(self._addresses) > IDS_MAX:
            self._addresses.popitem(last=False)


class LatencyWindow:
    """A latency histogram in two half-windows. Samples go into the newer half, and percentiles use both."""

    def __init__(self) -> None:
        self._young = [0] * BUCKETS
        self._both = [0] * BUCKETS

    def record(self, latency_s: float) -> None:
        index = min(int(log2(max(latency_s / _LOWEST_S, 1.0)) * _PER_OCTAVE), BUCKETS - 1)
        self._young[index] += 1
        self._both[index] += 1

    def rotate(self) -> None:
        """Drop the older half-window and start a new one."""
        self._both = self._young
        self._young = [0] * BUCKETS

    def percentile(self, share: float) -> float:
        """Return the given quantile of recent latencies in seconds, or 0.0 with fewer than 20 samples."""
        seen = list(accumulate(self._both))
        if seen[-1] < 20:
            return 0.0
        return float(_LOWEST_S * 2.0 ** ((bisect_left(seen, share * seen[-1]) + 1) / _PER_OCTAVE))


class RetryBudget:
    """Limits in-flight retries and hedges to a fraction of in-flight requests, with a fixed minimum, like Envoy's retry_budget."""

    def __init__(self, share: float, at_least: int) -> None:
        self.share = share
        self.at_least = at_least
        self.active = 0
        """In-flight requests, updated by the cluster."""
        self.spent = 0
        """In-flight retries and hedges."""

    def try_start(self) -> bool:
        """Reserve a slot and return whether one was available."""
        if self.spent < self.at_least or self.spent < self.share * self.active:
            self.spent += 1
            return True
        return False

    def finish(self) -> None:
        self.spent = max(self.spent - 1, 0)


class RetryEvidence:
    """Whether it helps to repeat requests that an endpoint has worked on. If they fail everywhere, a retry only takes another worker.

    Once `FUTILE_MAX` retries in a row have failed, only one failure in `PROBE_EVERY` is retried, until one of those succeeds.
    """

    def __init__(self) -> None:
        self._futile = 0
        self._skipped = 0
        self._failed_at = 0.0

    def allows_retry(self, now: float) -> bool:
        """Call once for each attempt that has failed."""
        if now - self._failed_at > FUTILE_LASTS_S:
            self._futile = 0
        self._failed_at = now
        if self._futile < FUTILE_MAX:
            return True
        self._skipped = (self._skipped + 1) % PROBE_EVERY
        return self._skipped == 0

    def record(self, *, helped: bool) -> None:
        """Record the result of a retry that `allows_retry` let through."""
        self._futile = 0 if helped else self._futile + 1


def full_jitter_s(base_s: float, max_s: float, attempt: int, random_u32: int) -> float:
    """A full jitter delay (AWS's Exponential Backoff And Jitter), between 0 and base × 2ⁿ⁻¹, at most `max_s`.

    `attempt` is 1 for the first retry.
    """
    return exponential_delay_s(base_s, max_s, attempt - 1) * (random_u32 / 4_294_967_296.0)


class Cluster(EndpointSet):
    """One service's endpoints and protection. `now` is monotonic seconds everywhere."""

    def __init__(self, name: str, service: Service, zone: str, seed: int, region: str = "") -> None:
        super().__init__(name, service, zone, seed, region)
        self.in_flight = 0
        self.unanswered = 0
        """In-flight requests still awaiting a response head. The adaptive limit counts only these, because long streams and WebSockets do
        not indicate queueing.
        """
        self._requests_max: int = service.limits.requests_max
        self._measures_latency: bool = service.hedge.enabled
        self.budget = RetryBudget(service.retries.budget, service.retries.budget_min)
        self.retry_evidence = RetryEvidence()
        self.breaker = CircuitBreaker(service.breaker)
        self.concurrency = ConcurrencyLimit(service.concurrency)
        self.queue: OrderedDict[object, Callable[[], None]] = OrderedDict()
        """Requests waiting for a slot under the concurrency limit, oldest first, each with the callback that resumes it."""
        self.route_breakers: dict[tuple[str, Breaker], CircuitBreaker] = {}
        self.latency = LatencyWindow()
        self.refused = [0] * VERDICTS
        """Refusals by verdict (`agent.proxy.routing.admission`)."""
        self.chose: Chooser | None = None
        """The chooser that made the last pick."""
        self.sample_response: Callable[[Any, Any], Any] | None = None
        """Set while cache advice wants samples. Takes an exchange and its response head, and returns a `BodyObserver` or None."""
        self.reads_prompts: bool = service.model_api is not None or service.balance.policy == "ml_optimized"
        self.model_service: object | None = None
        """See `agent.proxy.inference.core.service`."""
        self._state_owners: StateOwners | None = None
        self._rotate_at = 0.0
        self.diverted: Endpoint | None = None
        """Replaces the next pick (`divert`)."""

    def inherit(self, old: Cluster, now: float) -> None:
        """Take over the runtime state of the cluster that this one replaces in a reload."""
        self.breaker.inherit(old.breaker)
        self.concurrency.inherit(old.concurrency)
        self.retry_evidence = old.retry_evidence
        self.latency = old.latency
        self.model_service = old.model_service
        self._state_owners = old._state_owners
        same_security = old.service.tls == self.service.tls and old.service.identity == self.service.identity
        earlier = {(one.address, one.identity, one.name): one for one in old.endpoints if same_security}
        for endpoint in self.endpoints:
            before = earlier.get((endpoint.address, endpoint.identity, endpoint.name))
            if before is not None:
                endpoint.inherit(before, self.service.balance.slow_start > 0.0)
            elif earlier:
                self._begin_ramp(endpoint, now)
        if self.failover is not None:
            earlier_regions = {region.name: region for region in old.regions}
            for region in self.regions:
                if region.name in earlier_regions:
                    region.inherit(earlier_regions[region.name])
        self._signals.dirty = True

    # -- admission

    def route_breaker(self, route: str, config: Breaker) -> CircuitBreaker:
        """A route's breaker toward this service. It is kept here so that it survives the steps of a rollout."""
        return self.route_breakers.setdefault((route, config), CircuitBreaker(config))

    def should_queue(self, priority: int, target: bytes) -> bool:
        """Whether a request should wait for a slot. One for a stuck operation should not: it would hold its caller's worker."""
        if not self.concurrency.enforced or priority > 5 or self.service.concurrency.queue_timeout <= 0.0:
            return False
        verdict = self.concurrency.verdict(self.unanswered, priority, target)
        return verdict == CONFIGURED_LIMIT or verdict == QUEUE_TOO_LONG

    def resume_queued(self) -> None:
        """Give free slots to queued requests."""
        while self.queue and self.concurrency.has_slot(self.unanswered):
            self.queue.popitem(last=False)[1]()

    def connected(self, now: float, endpoint: Endpoint) -> None:
        """A new connection to an endpoint succeeded."""
        endpoint.connected()
        if self.breaker.connected():
            self.note(now, "service breaker closed")

    def admit(self, now: float, priority: int, target: bytes = b"") -> int:
        """Return a verdict of `agent.proxy.routing.admission`. Every admitted request must end with `done`."""
        verdict = ADMITTED
        if self.in_flight >= self._requests_max:
            verdict = REQUESTS_MAX
        elif self.concurrency.enforced:
            verdict = self.concurrency.admit(now, self.unanswered, priority, target)
        if verdict == ADMITTED and self.breaker.state != CLOSED and not self.breaker.admits(now):
            verdict = BREAKER_OPEN
        if verdict != ADMITTED:
            self.refused[verdict] += 1
            return verdict
        self.in_flight += 1
        self.unanswered += 1
        self.budget.active = self.in_flight
        return ADMITTED

    def answered(self, now: float, latency_s: float, target: bytes = b"") -> None:
        """Record a successful response head. `done` follows when the body ends."""
        self.concurrency.answered(now, latency_s, self.unanswered, target)
        self.unanswered -= 1
        if self.breaker.state == HALF_OPEN and self.breaker.record(now, ok=True, latency_s=latency_s):
            self.note(now, "service breaker " + STATE_NAMES[self.breaker.state])

    def done(self, now: float, latency_s: float, outcome: int, answered: bool = False, isolated: bool = False, target: bytes = b"") -> None:
        """Record the end of an admitted request.

        `latency_s` is the time to the response head. `answered` means that the head was already recorded, and `isolated` that the route has
        its own breaker.
        """
        self.in_flight -= 1
        self.budget.active = self.in_flight
        if not answered:
            if outcome == OK:
                self.concurrency.answered(now, latency_s, self.unanswered, target)
            elif outcome == TIMEOUT or outcome == CANCELLED:
                self.concurrency.lost(now, latency_s, self.unanswered, target)
            elif outcome != LOCAL:
                self.concurrency.failed(now, latency_s, self.unanswered, target)
            self.unanswered -= 1
        elif self.breaker.state == HALF_OPEN and outcome in NON_FAILURE_OUTCOMES:
            return
        if outcome == OK and self._measures_latency:
            self.latency.record(latency_s)
        if record_outcome(self.breaker, now, latency_s, outcome, isolated=isolated):
            self.note(now, "service breaker " + STATE_NAMES[self.breaker.state])

    def attribute_failure(self, now: float, endpoint: Endpoint, target: bytes) -> None:
        """Call before `Endpoint.finish` for a call that has failed."""
        operation = operation_of(target)
        self._failed_operations.record(now, operation, endpoint.address)
        if not endpoint.consecutive_5xx and endpoint.ejected_until <= now:
            endpoint.own_failures = 0
        if self.concurrency.has_succeeded(operation) and not self._failed_operations.is_shared(now, operation):
            endpoint.own_failures += 1
            endpoint.own_operation = operation

    # -- endpoint selection

    def state_owners(self) -> StateOwners:
        owners = self._state_owners
        if owners is None:
            owners = self._state_owners = StateOwners()
        return owners

    def divert(self, now: float, target: bytes, hash_key: int) -> None:
        """Before the `pick` for a request's first attempt: let the regional failover use the request as a probe or a trial."""
        failover = self.failover
        if failover is None:
            return
        self._refresh_if_due(now)
        ring = self._all if self._hashing and hash_key >= 0 else None
        self.diverted = failover.divert(now, target, None if ring is None else ring.choose(now, hash_key))

    def pick(self, now: float, hash_key: int = -1, avoid: Endpoint | None = None, failed: tuple[Endpoint, ...] = ()) -> Endpoint | None:
        """Choose the endpoint for an attempt, or None if none is available.

        `failed` lists the endpoints on which this request has failed. They are reused only after the ejected ones, and `avoid`, the
        endpoint of the previous attempt, is the last choice.
        """
        self._refresh_if_due(now)
        diverted = self.diverted
        if diverted is not None:
            self.diverted = None
            self.chose = None
            return self._pass_breaker(now, diverted)
        chooser = self._all
        if chooser is None:
            return self._last_resort(now, avoid, failed)
        best: Endpoint | None = None
        for turn in range(HASHED_PICKS_MAX if self._hashing else PICKS_MAX):
            endpoint = self._choose(now, hash_key, turn, chooser)
            if not endpoint.usable and not endpoint.in_panic:
                continue
            if endpoint.breaker.state != CLOSED and not endpoint.breaker.could_allow(now):
                continue
            best = endpoint
            if endpoint is avoid or (failed and endpoint in failed):
                continue
            if endpoint.ramp < 1.0 and self._random.u32() > endpoint.ramp * 4_294_967_295.0:
                rival = self._compared_with(endpoint, avoid, now)
                if rival is None:
                    continue
                best = rival
            break
        if failed and (best is None or best is avoid or best in failed):
            best = self._usable_except(now, (*failed, avoid)) or self._untried(now, (*failed, avoid)) or best
        if best is None or best is avoid:
            best = self._usable_except(now, (avoid,)) or best
        if best is None or best is avoid:
            best = self._last_resort(now, avoid, failed) or best
        if best is None:
            return None
        if avoid is not None and best.rank > 0:
            best = self._nearest_except(now, (*failed, avoid), best.rank) or best
        return best if best.breaker.state == CLOSED else self._pass_breaker(now, best)

    def _pass_breaker(self, now: float, endpoint: Endpoint) -> Endpoint | None:
        if endpoint.breaker.state != CLOSED:
            if not endpoint.breaker.allow(now) and not endpoint.breaker.advisory:
                return None
            self._signals.dirty = True
        return endpoint

    def _nearest_except(self, now: float, tried: tuple[Endpoint, ...], rank: int) -> Endpoint | None:
        """A retry leaves a region only when no endpoint is left there. Returns one of a region before `rank`."""
        for region in self.regions:
            if region.rank >= rank:
                break
            untried = [endpoint for endpoint in region.usable if endpoint not in tried and endpoint.breaker.could_allow(now)]
            if untried:
                return untried[(self._random.u32() * len(untried)) >> 32]
        return None

    def _last_resort(self, now: float, avoid: Endpoint | None, failed: tuple[Endpoint, ...]) -> Endpoint | None:
        """With no usable endpoint left, one that was steered around: it may have restarted, and failing the call would help no other."""
        return self._untried(now, (*failed, avoid)) or self._untried(now, (avoid,)) or self._untried(now, ())

    def _untried(self, now: float, tried: tuple[Endpoint | None, ...]) -> Endpoint | None:
        """Any other endpoint that no setting rules out, preferably one without a Retry-After pending."""
        count = len(self.endpoints)
        start = (self._random.u32() * count) >> 32
        busy: Endpoint | None = None
        for step in range(count):
            endpoint = self.endpoints[(start + step) % count]
            if endpoint in tried or not (endpoint.healthy or endpoint.in_panic):
                continue
            if endpoint.breaker.advisory or endpoint.breaker.could_allow(now):
                if endpoint.busy_until <= now:
                    return endpoint
                busy = endpoint
        return busy

    def _choose(self, now: float, hash_key: int, turn: int, everyone: Chooser) -> Endpoint:
        if self._hashing:
            # Keys of an unavailable endpoint are rehashed to other endpoints. No other key moves.
            key = hash_key if turn == 0 or hash_key < 0 else ((hash_key ^ turn) * 0x9E3779B97F4A7C15) & 0xFFFFFFFFFFFFFFFF
            return everyone.choose(now, key)
        local = self._local
        if local is not None and turn < 2 and self._random.u32() <= self._local_share * 4_294_967_295.0:
            self.chose = local
            near = local.choose(now, hash_key)
            cost = near.cost(now)
            if cost > near.initial_s:
                far = self._other_zones[(self._random.u32() * len(self._other_zones)) >> 32]
                # Open streams make an endpoint costly. Only its latency justifies another region.
                is_worth_the_distance = far.rank == near.rank or near.ewma_s > SPILL_FACTOR * far.ewma_s
                if is_worth_the_distance and cost > SPILL_FACTOR * far.undecayed_cost() and far.may_relieve(near):
                    return local.cheaper(far, far.undecayed_cost(), near, cost)
            return near
        wider = self._wider
        if wider:
            # Excess traffic spills to the next locality ring. A failed pick is repeated in the same ring before moving outwards.
            for index in range(len(wider)):
                if index + 3 > turn and self._random.u32() <= self._wider_shares[index] * 4_294_967_295.0:
                    self.chose = wider[index]
                    return wider[index].choose(now, hash_key)
        self.chose = everyone
        return everyone.choose(now, hash_key)

    def _compared_with(self, endpoint: Endpoint, avoid: Endpoint | None, now: float) -> Endpoint | None:
        """Return the other candidate of the last comparison, if usable. It gets the traffic that slow start diverts from `endpoint`."""
        chooser = self.chose
        if chooser is None or chooser.first is None:
            return None
        rival = chooser.second if endpoint is chooser.first else chooser.first
        if rival is None or rival is avoid or not (rival.usable or rival.in_panic) or not rival.breaker.could_allow(now):
            return None
        return rival

    def _usable_except(self, now: float, excluded: tuple[Endpoint | None, ...]) -> Endpoint | None:
        """Scan from a random position. The scan is short: it skips only `excluded` and breakers that opened since the last refresh."""
        usable = self._usable
        count = len(usable)
        start = (self._random.u32() * count) >> 32
        for step in range(count):
            endpoint = usable[(start + step) % count]
            if endpoint not in excluded and endpoint.breaker.could_allow(now):
                return endpoint
        return None

    def has_other(self, avoid: Endpoint, now: float, *, even_busy: bool = False) -> bool:
        """Return whether a retry can use another endpoint, even an ejected one. `even_busy`: also one with a Retry-After pending."""
        self._refresh_if_due(now)
        other = self._untried(now, (avoid,))
        return other is not None and (even_busy or other.busy_until <= now)

    def explain_none(self, now: float) -> tuple[str, str]:
        """Return the response flag and message for a `pick` that found no endpoint."""
        if not self.endpoints:
            return "UH", f"{self.name} has no endpoints"
        if not any(endpoint.breaker.could_allow(now) for endpoint in self.endpoints):
            return "CB", f"the circuit breakers of all {len(self.endpoints)} endpoints of {self.name} are open"
        return "UH", f"{self.name} has no healthy endpoint among {len(self.endpoints)}"

    def compared(self) -> tuple[str, float, str, float] | None:
        """Return the two addresses that the last `pick` compared with their costs, or None."""
        chooser = self.chose
        if chooser is None or chooser.first is None or chooser.second is None:
            return None
        return chooser.first.address, chooser.first_cost, chooser.second.address, chooser.second_cost

    def explain(self, now: float) -> list[EndpointStatus]:
        """Return details of the endpoints that the last `pick` compared, or of a sample if it compared none."""
        chooser = self.chose
        if chooser is None or chooser.first is None or chooser.second is None:
            return [endpoint.row(now) for endpoint in self.endpoints[:8]]
        rows = [chooser.first.row(now), chooser.second.row(now)]
        rows[0]["cost"] = round(chooser.first_cost, 6)
        rows[1]["cost"] = round(chooser.second_cost, 6)
        return rows

    def state(self, now: float) -> dict[str, Any]:
        """Return the full admission state for diagnostics."""
        calls, failures, slow = self.breaker.rates(now)
        return {
            "requests_max": self.service.limits.requests_max,
            "breaker_calls": calls,
            "breaker_failures": failures,
            "breaker_slow_calls": slow,
            "unanswered": self.unanswered,
            "concurrency_enforced": self.concurrency.enforced,
            "queued": len(self.queue),
            "concurrency_shortest_ms": round(self.concurrency.baseline_s() * 1000, 3),
            "retry_budget": max(self.budget.at_least, int(self.budget.share * self.in_flight)),
            "panic": self.panic,
        }

    def tick(self, now: float) -> None:
        """Run periodic maintenance. Call this about every 0.1 s."""
        self.concurrency.tick(now)
        if now >= self._rotate_at:
            self._rotate_at = now + 10.0
            self.latency.rotate()
        self.tick_endpoints(now)

    # -- retries

    def backoff(self, retries: Retries, attempt: int) -> float:
        """Seconds to wait before retry number `attempt`."""
        return full_jitter_s(retries.backoff_base, retries.backoff_max, attempt, self._random.u32())

    def hedge_delay(self, now: float) -> float:
        """Return the hedge delay in seconds, or 0.0 while there are too few latency samples."""
        hedge = self.service.hedge
        percentile = self.latency.percentile(hedge.percentile)
        return max(percentile, HEDGE_DELAY_MIN_S) if percentile > 0.0 else 0.0

    # -- inspection

    def count_available(self, now: float) -> int:
        """Count the endpoints that can take requests, as of now."""
        regions = [region for region in self.regions if not region.is_ejected]
        return sum([endpoint.condition(now) in AVAILABLE for region in regions for endpoint in region.endpoints])

    def count_eligible(self, now: float) -> int:
        """Like `count_available`, plus the endpoints whose breaker awaits a probe. Without requests, a breaker stays open forever."""
        endpoints = [endpoint for region in self.regions if not region.is_ejected for endpoint in region.endpoints]
        awaiting_probe = sum([one.condition(now) == "breaker open" and one.breaker.could_allow(now) for one in endpoints])
        return self.count_available(now) + awaiting_probe

    def snapshot(self, now: float) -> UpstreamStatus:
        """Everything that `/clusters` shows."""
        if self._all is not None or not self._hashing:  # only a request justifies building a hash table
            self._refresh_if_due(now)
        return {
            "name": self.name,
            "policy": self.service.balance.policy,
            "in_flight": self.in_flight,
            "panic": self.panic,
            "breaker": self.breaker.state_name(now),
            "route_breakers": [{"route": key[0], "breaker": one.state_name(now)} for key, one in self.route_breakers.items()],
            "concurrency_limit": round(self.concurrency.limit, 1),
            "retries_in_flight": self.budget.spent,
            "refused": {
                "requests_max": self.refused[REQUESTS_MAX],
                "breaker": self.refused[BREAKER_OPEN],
                "concurrency": sum(self.refused[CONFIGURED_LIMIT:]),
            },
            "endpoints": self._rows(now),
        }

    def _rows(self, now: float) -> list[EndpointStatus]:
        """The endpoints of an ejected region count as ejected until its next probe."""
        rows = {endpoint: endpoint.row(now) for endpoint in self.endpoints}
        for region in self.regions:
            if region.is_ejected:
                for endpoint in region.endpoints:
                    rows[endpoint]["condition"] = "ejected"
                    rows[endpoint]["ejected_for_s"] = round(max(region.probe_schedule.due_at - now, 0.001), 3)
        return list(rows.values())
