"""Chooses a locality, then an endpoint in it: by bounded-load affinity, or by the lowest predicted time."""

from collections.abc import Callable
from typing import Final

from agent.core.statuses import UpstreamStatus
from agent.proxy.routing.balance import Chooser, Random, RingHash
from agent.proxy.routing.cluster import SPILL_FACTOR, Cluster
from agent.proxy.routing.config import Service
from agent.proxy.routing.endpoint import DECAY_S, Endpoint, EndpointSpec
from agent.proxy.routing.predictive.cost import SAMPLES_MIN, RequestClass
from agent.proxy.routing.predictive.estimator import REPORT_TTL_S, EndpointStats, Estimator, congestion_bin
from agent.proxy.routing.predictive.load_report import RESOURCES, pressure
from agent.proxy.routing.zones import kept_share, ring_shares, rings_of

LOAD_BOUND: Final = 1.25
"""Affinity holds up to this multiple of an endpoint's fair share (Mirrokni et al., Consistent Hashing with Bounded Loads, 2018)."""
LOAD_SLACK: Final = 2.0
"""Requests allowed above the bound, so that chance does not break affinity under light load."""
AFFINITY_PROBES: Final = 3
STALE_ROUNDS: Final = 100
"""An endpoint is measured again after it was passed over for DECAY_S, and for this many requests per endpoint."""


class Locality:
    """The endpoints at one distance, or in one region."""

    def __init__(self, members: list[Endpoint], random: Random, ring: RingHash | None) -> None:
        self.members = members
        self.usable = [endpoint for endpoint in members if endpoint.usable]
        self.chooser = Chooser(self.usable, random)
        self.share = kept_share(len(self.usable), len(members))
        self.weight = sum(endpoint.weight for endpoint in self.usable)
        self.ring = ring
        """Includes unusable members, so that a failure moves only that endpoint's keys."""
        self.remembered: Endpoint | None = None


class PredictiveCluster(Cluster):
    def __init__(self, name: str, service: Service, zone: str, seed: int, region: str = "") -> None:
        super().__init__(name, service, zone, seed, region)
        self.estimator = Estimator(service.balance.ewma_initial)
        self.reason = ""
        """What decided the last pick: prediction, affinity, prefix, exploration or spillover."""
        self.request = self.estimator.costs.root
        """The argument of the last `pick_for`."""
        self._localities: list[Locality] = []
        self._regions: dict[str, Locality] = {}
        self._rings: dict[tuple[Endpoint, ...], RingHash] = {}
        self._expire_at = 0.0
        # The arguments of the pick in progress.
        self._cost = self.estimator.costs.root
        self._observed = False
        self._origin = ""
        self._required: dict[str, float] | None = None
        self._place: Callable[[Locality, Endpoint, float], Endpoint] | None = None

    def pick_for(
        self,
        now: float,
        request: RequestClass,
        hash_key: int,
        avoid: Endpoint | None,
        failed: tuple[Endpoint, ...] = (),
        place: Callable[[Locality, Endpoint, float], Endpoint] | None = None,
    ) -> Endpoint | None:
        """Pick for a proxied request, whose outcome the caller reports to a `Prediction`.

        `place` replaces key affinity. It receives the chosen locality, the endpoint with the best prediction and the time.
        """
        self._place = place
        self.request = request
        self._cost = request.known()
        self._observed = True
        endpoint = self.pick(now, hash_key, avoid, failed)
        self._observed = False
        self._place = None
        return endpoint

    def advise(self, now: float, request: RequestClass, hash_key: int, origin: str, required: dict[str, float]) -> Endpoint | None:
        """Pick for a request that bypasses the proxy, preferring the region `origin`."""
        self._cost, self._origin, self._required = request.known(), origin, required
        endpoint = self.pick(now, hash_key)
        self._origin, self._required = "", None
        return endpoint

    def serves_region(self, region: str) -> bool:
        return region in self._regions

    def _choose(self, now: float, hash_key: int, turn: int, everyone: Chooser) -> Endpoint:
        localities = self._localities
        if self._origin in self._regions:
            localities = [self._regions[self._origin], *localities]
        index, last = 0, len(localities) - 1
        if last > 0:
            draw = hash_key & 0xFFFFFFFF if hash_key >= 0 else self._random.u32()
            while index < last and (index + 2 <= turn or draw > localities[index].share * 4_294_967_295.0):
                index += 1
        locality = localities[index]
        self.chose = locality.chooser
        best = self._compare(locality, now, self._observed and turn == 0)
        if self._place is not None and turn == 0:
            best = self._place(locality, best, now)
        elif hash_key >= 0 and turn == 0:
            best = self._affine(locality, hash_key, best, now)
        if index < last and self.reason != "exploration":
            far = localities[index + 1].chooser.choose(now, -1)
            if self._much_slower(best, far):
                self.reason = "spillover"
                locality.chooser.cheaper(far, self._score(far, now), best, self._score(best, now))
                return far
        return best

    def _compare(self, locality: Locality, now: float, observed: bool) -> Endpoint:
        """Two random choices with memory (Mitzenmacher, Prabhakar and Shah, FOCS 2002).

        Exploration and memory need feedback: without it, every request would go to the same endpoint.
        """
        chooser = locality.chooser
        a = drawn = chooser.choose(now, -1)
        if observed and self._unexplored(a):
            self.reason = "exploration"
            chooser.first = None
            return a
        self.reason = "prediction"
        b = chooser.choose(now, -1)
        while b is a and chooser.weighted is chooser.endpoints and len(chooser.endpoints) > 1:
            b = chooser.choose(now, -1)
        a_cost, b_cost = self._score(a, now), self._score(b, now)
        if b_cost < a_cost:
            a, a_cost, b, b_cost = b, b_cost, a, a_cost
        if observed:
            third = locality.remembered
            if third is not None and a.in_flight > 0 and third is not a and third is not b:
                cost = self._score(third, now)
                if cost < a_cost:
                    a, a_cost, b, b_cost = third, cost, a, a_cost
                elif cost < b_cost:
                    b, b_cost = third, cost
            locality.remembered = a if 2.0 * a_cost + self.estimator.wait.value < b_cost else b
        if a.errs_more_than(drawn):
            self.reason = "exploration"
            chooser.first = None
            return drawn
        return chooser.cheaper(a, a_cost, b, b_cost)

    def _unexplored(self, endpoint: Endpoint) -> bool:
        stats = self.estimator.stats[endpoint.address]
        return stats.samples < SAMPLES_MIN and stats.waiting == 0 and endpoint.setbacks == 0

    def _score(self, endpoint: Endpoint, now: float) -> float:
        score = self.estimator.score(endpoint, self._cost, now)
        if self._required:
            stats = self.estimator.stats[endpoint.address]
            score *= pressure(stats.report, self._required) / stats.pressure
        return score

    def _fits(self, endpoint: Endpoint) -> bool:
        """Whether the endpoint has the resources that the request requires."""
        if not self._required:
            return True
        report = self.estimator.stats[endpoint.address].report
        return all(report[name] + self._required[name] / 100.0 <= 1.0 for name in RESOURCES if name in report and name in self._required)

    def _much_slower(self, endpoint: Endpoint, other: Endpoint) -> bool:
        """Whether the predicted gain justifies giving up locality or affinity."""
        if not other.may_relieve(endpoint):
            return False
        seconds = self._expected_s(endpoint)
        return seconds > endpoint.initial_s and other.setbacks == 0 and seconds > SPILL_FACTOR * self._expected_s(other)

    def _expected_s(self, endpoint: Endpoint) -> float:
        estimator = self.estimator
        stats = estimator.stats[endpoint.address]
        unloaded_s = (stats.slowness if stats.samples > 0 else estimator.slowness.value) * self._cost.first_byte_s
        queueing_s = estimator.queueing(endpoint, stats)
        seconds = unloaded_s + min(queueing_s * estimator.queue_scales[congestion_bin(unloaded_s, queueing_s)], 2.0 * stats.wait.value)
        return seconds * (stats.model_factor if stats.model_version > 0 else stats.pressure)

    def _affine(self, locality: Locality, key: int, best: Endpoint, now: float) -> Endpoint:
        """The first endpoint in the key's own sequence that has room, or else `best`."""
        ring = locality.ring
        if ring is None:
            ring = locality.ring = self._rings[tuple(locality.members)] = RingHash(locality.members, self._random)
        for probe in range(1, AFFINITY_PROBES + 1):
            endpoint = ring.choose(now, key)
            bound = LOAD_BOUND * self.in_flight * endpoint.weight / locality.weight + LOAD_SLACK
            if endpoint.usable and endpoint.in_flight + 1 <= bound and self._fits(endpoint) and not self._much_slower(endpoint, best):
                self.reason = "affinity"
                locality.chooser.first = None
                return endpoint
            key = ((key ^ probe) * 0x9E3779B97F4A7C15) & 0xFFFFFFFFFFFFFFFF
        return best

    # -- membership and upkeep

    def _set_choosers(self, usable: list[Endpoint]) -> None:
        self._all = Chooser(usable, self._random) if usable else None
        by_distance = self.service.balance.zone_preference
        groups = rings_of(self.endpoints, self.zone, self.region, self._distances) if by_distance else [self.endpoints]
        regions: dict[str, list[Endpoint]] = {}
        for endpoint in self.endpoints:
            regions.setdefault(endpoint.region or self.region, []).append(endpoint)
        if by_distance:  # the nearest localities are then those of the agent's own region
            regions.pop(self.region, None)
        self._localities = []
        for group, share in zip(groups, ring_shares(groups), strict=True):
            if _has_usable(group):
                locality = self._locality(group)
                locality.share = share
                self._localities.append(locality)
        self._regions = {name: self._locality(group) for name, group in regions.items() if _has_usable(group)}

    def _locality(self, members: list[Endpoint]) -> Locality:
        return Locality(members, self._random, self._rings.get(tuple(members)))

    def update(self, specs: list[EndpointSpec], now: float) -> list[Endpoint]:
        before = self.endpoints
        removed = super().update(specs, now)
        if self.endpoints is not before:
            self._rings = {}
            self._sync_stats()
        return removed

    def inherit(self, old: Cluster, now: float) -> None:
        super().inherit(old, now)
        if isinstance(old, PredictiveCluster):
            # The old cluster may still retry requests on endpoints that this one lacks.
            self.estimator, old.estimator = old.estimator, self.estimator
            self._cost = self.estimator.costs.root
            self._sync_stats()
            old._sync_stats()

    def _sync_stats(self) -> None:
        known, slowness = self.estimator.stats, self.estimator.slowness.value
        self.estimator.stats = {one.address: known.get(one.address) or EndpointStats(slowness) for one in self.endpoints}

    def _back(self, endpoint: Endpoint, now: float) -> None:
        super()._back(endpoint, now)
        self.estimator.stats[endpoint.address].relearn()

    def tick(self, now: float) -> None:
        super().tick(now)
        if now < self._expire_at:
            return
        self._expire_at = now + 1.0
        stale_before = self.estimator.sequence - STALE_ROUNDS * len(self.endpoints)
        for endpoint in self.endpoints:
            stats = self.estimator.stats[endpoint.address]
            if stats.report and now - stats.reported_at > REPORT_TTL_S:
                stats.report, stats.pressure, stats.remote_load = {}, 1.0, 0.0
            if now - stats.used_at > DECAY_S and stats.used_sequence < stale_before and stats.waiting == 0:
                endpoint.setbacks = 0
                stats.relearn()

    def snapshot(self, now: float) -> UpstreamStatus:
        snapshot = super().snapshot(now)
        snapshot["policy"] = "ml_optimized"
        for row in snapshot["endpoints"]:
            row["reported_load"] = self.estimator.stats[row["address"]].report
        return snapshot


def _has_usable(endpoints: list[Endpoint]) -> bool:
    return any(endpoint.usable for endpoint in endpoints)


def make_cluster(name: str, service: Service, zone: str, seed: int, region: str = "") -> Cluster:
    if service.balance.policy == "ml_optimized" or (service.model_api is not None and service.balance.policy == "p2c_ewma"):
        return PredictiveCluster(name, service, zone, seed, region)
    return Cluster(name, service, zone, seed, region)
