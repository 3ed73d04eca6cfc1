"""A service's endpoints and their eligibility: health, ejection, breakers, throttling, slow start, zones and regions.

Eligibility is refreshed only when an endpoint sets the dirty flag, a timer expires or the addresses change.

A 429, or a 503 with `Retry-After`, may concern only one user or route. After three in a row, the endpoint is skipped for 1 s, doubling to
8 s but never beyond `Retry-After`. If that would skip more than half of the endpoints, none is skipped.
"""

from collections import deque
from math import sqrt
from typing import Any, Final

from agent.core.breaker import CLOSED, OPEN
from agent.proxy.routing.balance import Chooser, Random, make_chooser
from agent.proxy.routing.config import Outlier, Service
from agent.proxy.routing.endpoint import Endpoint, EndpointSignals, EndpointSpec
from agent.proxy.routing.region import Region
from agent.proxy.routing.region_failover import RegionFailover
from agent.proxy.routing.stall import OPERATIONS_MAX
from agent.proxy.routing.zones import FARTHEST, foreign_region, kept_share, ring_shares, rings_of

EVENTS_MAX: Final = 256
REFRESH_THROTTLE_ABOVE: Final = 32
"""Refreshes are rate-limited for clusters with more endpoints than this."""
REFRESH_INTERVAL_PER_ENDPOINT_S: Final = 0.00002
"""Minimum refresh interval per endpoint, which caps refreshes at about 10% of CPU time under constant change. Picks check an endpoint's own
breaker directly, so they never miss it opening.
"""
EJECTION_MIN_S: Final = 2.0
BURST_S: Final = 1.0
BURST_FAILURES_MAX: Final = 15
"""Up to this many error responses within this time may be one client's batch of bad requests."""
RETURN_SHARE_MIN: Final = 0.1
RETURN_MARGIN: Final = 0.25
"""An unconfigured ejection ends early once the others fail this share of their calls, within this margin of the ejected one's share."""
STRAIN_FACTOR: Final = 2.0
STRAIN_SLACK_S: Final = 0.05
"""An unconfigured ejection ends early once the other endpoints' latency has grown by this factor and slack. A failure counts as slow."""
RAMP_MIN: Final = 0.1
"""Share of its weight that slow start begins with (Envoy's min_weight_percent)."""
SHARED_S: Final = 60.0
"""An operation that two endpoints have failed is no evidence against either for this long."""
EJECTION_MAX_S: Final = 300.0
COMPARED_ENDPOINTS_MIN: Final = 5
"""Success rates and latencies are compared only if this many endpoints have had enough requests."""
SUCCESS_RATE_DEVIATIONS: Final = 1.9
"""An endpoint whose success rate is this many standard deviations below the mean is ejected (Envoy's default)."""


class OutlierDetector:
    """Passive outlier detection, as in Envoy: ejects endpoints based on the outcomes of real requests.

    Unless `outlier` is configured, only unusual failures eject an endpoint: a run that the better endpoints would have less than once in
    10,000 times. Beside healthy replicas, that is five in a row over a second, or 16 at once. If a broken route fails a quarter of the
    calls on all replicas, none is ejected for it. Three failures in a run are also unusual if their operation is known to succeed, and no
    other endpoint has failed it for a minute. Another endpoint must be able to take the traffic. The ejected one returns after as little as
    2 s if it was only refusing connections, or if the others fail too or their latency doubles. Ejects endpoints, up to a cap.
    `Endpoint.finish` excludes rejections caused by the agent's own limits.
    """

    def __init__(self, config: Outlier) -> None:
        self.config = config
        self._next_at = 0.0

    def ejectable(self, endpoints: list[Endpoint], now: float) -> int:
        """Return how many more endpoints may be ejected. The cap is at least one."""
        cap = max(1, int(len(endpoints) * self.config.ejected_share_max))
        return cap - sum(1 for endpoint in endpoints if endpoint.ejected_until > now)

    def consecutive(self, endpoint: Endpoint) -> str:
        """Describe the consecutive-failure threshold that the endpoint has reached, or return an empty string."""
        config = self.config
        if config.consecutive_gateway and endpoint.consecutive_gateway >= config.consecutive_gateway:
            return f"{endpoint.consecutive_gateway} consecutive gateway errors"
        if config.consecutive_5xx and endpoint.consecutive_5xx >= config.consecutive_5xx:
            return f"{endpoint.consecutive_5xx} consecutive 5xx"
        return ""

    def eject(self, endpoint: Endpoint, now: float) -> float:
        """Eject an endpoint and return the duration in seconds."""
        endpoint.ejections += 1
        endpoint.ejected_total += 1
        seconds = min(self.config.ejection_base * endpoint.ejections, max(self.config.ejection_base, EJECTION_MAX_S))
        endpoint.ejected_until = now + seconds
        endpoint.ejected_at = now
        endpoint.forget_failures()
        return seconds

    def interval(self, endpoints: list[Endpoint], now: float) -> list[tuple[Endpoint, str]]:
        """Once per interval, return the success rate and latency outliers, worst first, and reset the windows."""
        if now < self._next_at:
            return []
        self._next_at = now + self.config.interval
        found = self._success_rate(endpoints) + self._latency(endpoints)
        for endpoint in endpoints:
            if endpoint.ejections and endpoint.ejected_until <= now and not endpoint.window_failures:
                endpoint.ejections -= 1
            endpoint.window_requests = 0
            endpoint.window_failures = 0
            endpoint.window_latency_s = 0.0
        return found

    def _success_rate(self, endpoints: list[Endpoint]) -> list[tuple[Endpoint, str]]:
        config = self.config
        counted = [endpoint for endpoint in endpoints if endpoint.window_requests >= config.success_rate_requests_min]
        if len(counted) < COMPARED_ENDPOINTS_MIN:
            return []
        rates = [1.0 - endpoint.window_failures / endpoint.window_requests for endpoint in counted]
        mean = sum(rates) / len(rates)
        deviation = sqrt(sum((rate - mean) ** 2 for rate in rates) / len(rates))
        threshold = mean - SUCCESS_RATE_DEVIATIONS * deviation
        worst = sorted(zip(rates, range(len(counted)), strict=True))
        return [
            (counted[index], f"success rate {rate:.1%} below {threshold:.1%}")
            for rate, index in worst
            if rate < threshold and deviation > 0.0
        ]

    def _latency(self, endpoints: list[Endpoint]) -> list[tuple[Endpoint, str]]:
        config = self.config
        if config.latency_factor <= 0.0:
            return []
        means = []
        for index, endpoint in enumerate(endpoints):
            good = endpoint.window_requests - endpoint.window_failures
            if good >= config.success_rate_requests_min:
                means.append((endpoint.window_latency_s / good, index))
        if len(means) < COMPARED_ENDPOINTS_MIN:
            return []
        means.sort()
        median = means[len(means) // 2][0]
        return [
            (endpoints[index], f"mean latency {mean * 1000:.1f} ms over {config.latency_factor:g} x the median")
            for mean, index in reversed(means)
            if mean > config.latency_factor * median
        ]


class FailedOperations:
    """Tells an endpoint's own failures from those of a route that fails everywhere, by which endpoints have failed each operation.

    `now` is monotonic seconds. Operations are the hashes of `agent.proxy.routing.stall.operation_of`.
    """

    def __init__(self) -> None:
        self._latest: dict[int, tuple[str, float]] = {}
        """For each operation, the endpoint that failed it last, and when."""
        self._shared_until: dict[int, float] = {}

    def record(self, now: float, operation: int, address: str) -> None:
        earlier = self._latest.pop(operation, None)
        self._latest[operation] = (address, now)
        if earlier is not None and earlier[0] != address and now < earlier[1] + SHARED_S:
            self._shared_until[operation] = now + SHARED_S
        if len(self._latest) > OPERATIONS_MAX:
            oldest = next(iter(self._latest))
            del self._latest[oldest]
            self._shared_until.pop(oldest, None)

    def is_shared(self, now: float, operation: int) -> bool:
        return now < self._shared_until.get(operation, 0.0)


class EndpointSet:
    """The endpoint management part of `Cluster`. `now` is always monotonic seconds."""

    def __init__(self, name: str, service: Service, zone: str, seed: int, region: str = "") -> None:
        self.name = name
        self.service = service
        self.zone = zone
        self.region = region
        self.endpoints: list[Endpoint] = []
        self.outlier = OutlierDetector(service.outlier)
        self.panic = False
        """Whether any region ignores health."""
        self.regions: list[Region] = []
        """In order of preference."""
        self.failover: RegionFailover | None = None
        """None with a single region, or without outlier detection."""
        self.events: deque[dict[str, Any]] = deque(maxlen=EVENTS_MAX)
        self._random = Random(seed)
        self._signals = EndpointSignals()
        self._failed_operations = FailedOperations()
        self._hashing = service.balance.policy in ("ring_hash", "maglev")
        self._usable: list[Endpoint] = []
        self._has_ejected = False
        self._all: Chooser | None = None
        self._local: Chooser | None = None
        self._other_zones: list[Endpoint] = []
        """Usable endpoints outside the agent's zone, if `_local` covers those inside."""
        self._local_share = 0.0
        self._wider: list[Chooser] = []
        """Spillover choosers for a multi-region service: this region, then the others by latency class."""
        self._wider_shares: list[float] = []
        self._distances: dict[str, int] = {}
        self._refresh_at = 0.0
        self._refresh_after = 0.0

    def update(self, specs: list[EndpointSpec], now: float) -> list[Endpoint]:
        """Replace the endpoints and return those removed. Remaining endpoints keep their state."""
        known = {endpoint.address: endpoint for endpoint in self.endpoints}
        wanted = {spec.address: (spec.weight, spec.zone, spec.region, spec.origin, spec.identity, spec.name) for spec in specs}
        if wanted == {e.address: (e.weight, e.zone, e.region, e.origin, e.identity, e.name) for e in self.endpoints}:
            return []
        first = not self.endpoints
        kept: list[Endpoint] = []
        for spec in sorted(specs, key=lambda spec: spec.address):
            endpoint = known.get(spec.address)
            if endpoint is not None and endpoint.identity == spec.identity and endpoint.name == spec.name:
                del known[spec.address]
            else:
                service = self.service
                endpoint = Endpoint(spec, service.balance, service.breaker, service.outlier, self._signals, now)
                if not first:
                    self._begin_ramp(endpoint, now)
            endpoint.weight = spec.weight
            endpoint.zone = spec.zone
            endpoint.region = spec.region
            endpoint.origin = spec.origin
            kept.append(endpoint)
        self.endpoints = kept
        mean = sum(endpoint.weight for endpoint in kept) / len(kept) if kept else 1.0
        for endpoint in kept:
            endpoint.share = endpoint.weight / mean
        self._group_regions()
        self._all = None
        self._refresh_after = 0.0
        self._signals.dirty = True
        return list(known.values())

    def set_distances(self, classes: dict[str, int]) -> None:
        """Set the other regions' latency classes (`zones.latency_class`). An unlisted region counts as the farthest."""
        if classes != self._distances:
            self._distances = classes
            self._group_regions()
            self._signals.dirty = True

    def _group_regions(self) -> None:
        """Assign the endpoints to regions. A region that remains keeps its state."""
        known = {region.name: region for region in self.regions}
        members: dict[str, list[Endpoint]] = {}
        for endpoint in self.endpoints:
            members.setdefault(foreign_region(endpoint, self.region), []).append(endpoint)
        prefers_near = self.service.balance.zone_preference and not self._hashing
        regions: list[Region] = []
        for name in sorted(members):
            region = known.get(name) or Region(name)
            region.endpoints = members[name]
            region.rank = 1 + self._distances.get(name, FARTHEST) if name and prefers_near else 0
            for endpoint in region.endpoints:
                endpoint.rank = region.rank
            regions.append(region)
        self.regions = sorted(regions, key=lambda region: region.rank)
        if len(regions) > 1 and self.service.outlier.enabled:
            failover = self.failover or RegionFailover(self._random, self._on_region_change)
            failover.set_regions(self.regions)
            self.failover = failover
        else:
            self.failover = None
            for region in regions:
                region.is_ejected = False

    def _on_region_change(self, now: float, region: Region) -> None:
        self._signals.dirty = True
        self._refresh_after = 0.0
        self.note(now, "region ejected" if region.is_ejected else "region returned", region=region.name or self.region)
        if not region.is_ejected:
            for endpoint in region.endpoints:
                endpoint.ejected_until = 0.0  # the failures were the region's
                endpoint.forget_failures()
                self._back(endpoint, now)

    def set_health(self, address: str, healthy: bool, now: float) -> None:
        """Apply an active health check's result."""
        for endpoint in self.endpoints:
            if endpoint.address == address and endpoint.healthy != healthy:
                endpoint.healthy = healthy
                self._signals.dirty = True
                self.note(now, "healthy" if healthy else "unhealthy", endpoint=address)
                if healthy:
                    endpoint.ejected_until = 0.0  # the ejection predates the outage
                    self._back(endpoint, now)
                    if self.failover is not None:
                        self.failover.on_healthy(now, endpoint)

    def _back(self, endpoint: Endpoint, now: float) -> None:
        """Return an endpoint to service."""
        endpoint.forget_latency()
        self._begin_ramp(endpoint, now)

    def _begin_ramp(self, endpoint: Endpoint, now: float) -> None:
        """Begin slow start, if configured."""
        if self.service.balance.slow_start > 0.0:
            endpoint.ramp_from = now
            endpoint.ramp = RAMP_MIN

    # -- refreshing eligibility

    def _refresh_if_due(self, now: float) -> None:
        if (self._signals.dirty and now >= self._refresh_after) or now >= self._refresh_at:
            self._refresh(now)

    def _refresh(self, now: float) -> None:
        """Recompute the usable endpoints and the time of the next refresh."""
        self._signals.dirty = False
        count = len(self.endpoints)
        self._refresh_after = now + REFRESH_INTERVAL_PER_ENDPOINT_S * count if count > REFRESH_THROTTLE_ABOVE else 0.0
        refresh_at = now + 3600.0
        self._update_usual_failures(now)
        self._eject_consecutive(now)
        for endpoint in self.endpoints:
            refresh_at = min(refresh_at, self._next_change(endpoint, now))
            if endpoint.ejected_until and endpoint.ejected_until <= now:
                endpoint.ejected_until = 0.0
                self.note(now, "returned", endpoint=endpoint.address)
                self._back(endpoint, now)
        self._has_ejected = any(endpoint.ejected_until > now for endpoint in self.endpoints)
        self._judge_panic(now)
        for endpoint in self.endpoints:
            endpoint.usable = False
            is_allowed = endpoint.breaker.advisory or endpoint.breaker.could_allow(now)
            endpoint.is_candidate = is_allowed and (endpoint.healthy or endpoint.in_panic)
        usable = self._usable_in([region for region in self.regions if not region.is_ejected], now)
        if not usable:
            usable = self._usable_in(self.regions, now)
        for endpoint in usable:
            endpoint.usable = True
        for region in self.regions:
            region.usable = [endpoint for endpoint in region.endpoints if endpoint.usable]
        self._usable = usable
        self._set_choosers(usable)
        self._refresh_at = refresh_at

    def _judge_panic(self, now: float) -> None:
        """A region ignores health only if too few of its endpoints are healthy, and the other regions cannot make up for them."""
        counts = [len(_serving_among(region.endpoints, now)) for region in self.regions]
        capacity = 0.0
        for count, region in zip(counts, self.regions, strict=True):
            if not region.is_ejected:
                capacity += kept_share(count, len(region.endpoints))
        has_relief = len(self.regions) > 1 and capacity >= 1.0
        healthy = sum(counts)
        panic = False
        for count, region in zip(counts, self.regions, strict=True):
            is_short = count < self.service.balance.panic_threshold * len(region.endpoints)
            is_down_alone = count == 0 and healthy > 0
            in_panic = is_short and not has_relief and not is_down_alone
            panic = panic or in_panic
            for endpoint in region.endpoints:
                endpoint.in_panic = in_panic
        if panic != self.panic:
            self.panic = panic
            self.note(now, "panic" if panic else "panic over", usable=healthy, endpoints=len(self.endpoints))

    def _usable_in(self, regions: list[Region], now: float) -> list[Endpoint]:
        allowed = [endpoint for region in regions for endpoint in region.endpoints if endpoint.breaker.could_allow(now)]
        serving = _serving_among(allowed, now)
        for endpoint in serving:
            if endpoint.breaker.state == OPEN:
                endpoint.forget_latency()  # otherwise its old latency would lose every comparison and no probe would be sent
        usable = _without_throttled(serving, now) or [endpoint for endpoint in allowed if endpoint.healthy]  # ignore ejection
        if self.panic:
            chosen = set(usable)
            return [endpoint for endpoint in allowed if endpoint.in_panic or endpoint in chosen]
        return usable

    def _next_change(self, endpoint: Endpoint, now: float) -> float:
        """Return when the endpoint's next timed state change is due."""
        at = now + 3600.0
        for moment in (endpoint.ejected_until, endpoint.throttled_until, endpoint.breaker.open_until):
            if moment > now:
                at = min(at, moment)
        return at

    def _set_choosers(self, usable: list[Endpoint]) -> None:
        policy = self.service.balance.policy
        if self._hashing:
            if self._all is None and self.endpoints:
                self._all = make_chooser(policy, self.endpoints, self._random)
            return
        self._all = make_chooser(policy, usable, self._random) if usable else None
        self._local = None
        self._local_share = 0.0
        self._wider = []
        self._wider_shares = []
        if not self.service.balance.zone_preference:
            return
        rings = rings_of(self.endpoints, self.zone, self.region, self._distances)
        shares = ring_shares(rings)
        near = [endpoint for endpoint in rings[0] if endpoint.usable]
        if near and len(near) < len(usable):
            self._local = make_chooser(policy, near, self._random)
            self._local_share = shares[0]
            self._other_zones = [endpoint for ring in rings[1:] for endpoint in ring if endpoint.usable]
        if len(rings) > 2:
            for ring, share in zip(rings[1:], shares[1:], strict=True):
                ring_usable = [endpoint for endpoint in ring if endpoint.usable]
                if ring_usable:
                    self._wider.append(make_chooser(policy, ring_usable, self._random))
                    self._wider_shares.append(share)
            if self._wider:
                self._other_zones = self._wider[0].endpoints

    def _update_usual_failures(self, now: float) -> None:
        """Measure how often the better endpoints fail."""
        signals = self._signals
        if not signals.has_new_failure and signals.usual_failure_share == 0.0:
            return
        signals.has_new_failure = False
        serving = self._serving(now)
        if len(self.regions) > 1:  # an idle region's record says nothing about today's requests
            nearest = min([endpoint.rank for endpoint in serving if endpoint.usable], default=0)
            serving = [endpoint for endpoint in serving if endpoint.rank == nearest]
        shares = sorted([endpoint.failure_share for endpoint in serving])
        lower_quartile = (len(shares) - 1) // 4  # unlike the median, it holds when most endpoints are broken
        signals.usual_failure_share = shares[lower_quartile] if shares else 0.0

    def _eject_consecutive(self, now: float) -> None:
        if not self.service.outlier.enabled:
            return
        for endpoint in self.endpoints:
            rule = self.outlier.consecutive(endpoint)
            if rule and (self.service.outlier.explicit() or self._is_broken(endpoint)):
                self._eject(endpoint, rule, now)

    def _is_broken(self, endpoint: Endpoint) -> bool:
        """Whether its run of failures is evidence against the endpoint, and not against the requests."""
        failures = endpoint.consecutive_5xx
        is_burst = failures <= BURST_FAILURES_MAX and endpoint.failed_at - endpoint.failing_since < BURST_S
        return endpoint.is_to_blame(failures) and (endpoint.refuses_connections or not is_burst)

    def _eject(self, endpoint: Endpoint, rule: str, now: float) -> None:
        endpoint.forget_failures()
        if endpoint.ejected_until > now:
            return
        if not self.service.outlier.explicit() and not self._has_replacement(endpoint, now):
            return
        if self.outlier.ejectable(self.endpoints, now) <= 0:
            self.note(now, "ejection capped", endpoint=endpoint.address, rule=rule)
            return
        is_relapse = endpoint.ejected_total > 0 and now < endpoint.ejected_at + self.service.outlier.ejection_base
        seconds = self.outlier.eject(endpoint, now)
        if not is_relapse:  # otherwise the others are already strained
            endpoint.others_latency_s = self._serving_latency_s(now)
        self.note(now, "ejected", endpoint=endpoint.address, rule=rule, seconds=seconds)

    def _serving(self, now: float) -> list[Endpoint]:
        return _serving_among(self.endpoints, now)

    def _serving_latency_s(self, now: float) -> float:
        """The mean latency of the endpoints that are not ejected."""
        latencies_s = [endpoint.ewma_s for endpoint in self._serving(now)]
        return sum(latencies_s) / len(latencies_s) if latencies_s else 0.0

    def _end_harmful_ejections(self, now: float) -> None:
        """An ejection helps only while the other endpoints do better with the traffic, and trying this one would cost something."""
        latency_s = self._serving_latency_s(now)
        for endpoint in self.endpoints:
            is_due = endpoint.ejected_at + EJECTION_MIN_S <= now < endpoint.ejected_until
            are_others_strained = latency_s > STRAIN_FACTOR * endpoint.others_latency_s + STRAIN_SLACK_S
            do_others_fail = self._signals.usual_failure_share > max(endpoint.failure_share - RETURN_MARGIN, RETURN_SHARE_MIN)
            is_own_fault = endpoint.own_failures > 0 and not self._failed_operations.is_shared(now, endpoint.own_operation)
            if is_due and (are_others_strained or (do_others_fail and not is_own_fault)):
                endpoint.ejected_until = now
                endpoint.ejections = max(endpoint.ejections - 1, 0)
                self._signals.dirty = True
            elif is_due and endpoint.refuses_connections and now >= endpoint.ejected_at + EJECTION_MIN_S * endpoint.ejections:
                endpoint.ejected_until = now
                self._signals.dirty = True

    def _has_replacement(self, endpoint: Endpoint, now: float) -> bool:
        """Whether another endpoint can take this one's traffic. A move to a farther region needs the evidence of `RegionFailover`."""
        others = [other for other in self._serving(now) if other is not endpoint and other.rank <= endpoint.rank]
        return any(other.breaker.state == CLOSED for other in others)

    def tick_endpoints(self, now: float) -> None:
        """Run periodic outlier detection and advance slow start."""
        self._update_usual_failures(now)
        if self.service.outlier.enabled:
            for endpoint, rule in self.outlier.interval(self.endpoints, now):
                self._eject(endpoint, rule, now)
                self._signals.dirty = True
        if self._has_ejected and not self.service.outlier.explicit():
            self._end_harmful_ejections(now)
        slow_start_s = self.service.balance.slow_start
        if slow_start_s > 0.0:
            for endpoint in self.endpoints:
                if endpoint.ramp_from:
                    share = (now - endpoint.ramp_from) / slow_start_s
                    endpoint.ramp = min(max(share, RAMP_MIN), 1.0)
                    if share >= 1.0:
                        endpoint.ramp_from = 0.0
        if now >= self._refresh_at:
            self._signals.dirty = True

    # -- events

    def note(self, now: float, event: str, **details: Any) -> None:
        self.events.append({"at": now, "service": self.name, "event": event, **details})

    def drain_events(self) -> list[dict[str, Any]]:
        """Remove and return the pending events, oldest first."""
        events = list(self.events)
        self.events.clear()
        return events


def _serving_among(endpoints: list[Endpoint], now: float) -> list[Endpoint]:
    return [endpoint for endpoint in endpoints if endpoint.healthy and endpoint.ejected_until <= now]


def _without_throttled(endpoints: list[Endpoint], now: float) -> list[Endpoint]:
    """Skip endpoints that keep asking for a pause, unless most do: then the cause is a caller, and the rest could not carry the load."""
    accepting = [endpoint for endpoint in endpoints if endpoint.throttled_until <= now]
    return accepting if 2 * len(accepting) >= len(endpoints) else endpoints
