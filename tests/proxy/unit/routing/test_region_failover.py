"""Traffic leaves a failed region and returns to it, on simulated time."""

import heapq
import itertools
import random
from collections import Counter

import pytest

from agent.proxy.routing.config import Balance, Outlier, Service
from agent.proxy.routing.endpoint import CANCELLED, CONNECT_FAILURE, OK, SERVER_ERROR, EndpointSpec, hash_of
from agent.proxy.routing.predictive.cluster import make_cluster

POLICIES = ["p2c_ewma", "round_robin", "random", "ml_optimized"]
LAYOUTS = ["abc", "aaa", "a", "---", "aaaaaabbb"]
"""The zones of the local replicas. The agent is in zone a."""
CLIENT_TIMEOUT_S = 10.0
RATE = 20


class Rig:
    """Sends POSTs, which are never repeated, to replicas in eu and one endpoint in each other region."""

    def __init__(self, layout="abc", policy="p2c_ewma", others=("us",), **settings):
        self.cluster = make_cluster("chat", Service(balance=Balance(policy=policy), **settings), "a", 7, "eu")
        specs = [EndpointSpec(f"10.0.0.{number}", 80, 1, zone.strip("-"), "eu") for number, zone in enumerate(layout)]
        specs += [EndpointSpec(f"10.1.0.{number}", 80, 1, "", region) for number, region in enumerate(others)]
        self.cluster.update(specs, 0.0)
        self.cluster.set_distances({"us": 6, "ap": 8})
        self.now = 100.0
        self.random = random.Random(1)
        self._ends = []
        self._numbers = itertools.count()
        self.run(10, healthy)

    def run(self, seconds, behaviour, targets=(b"/messages",)):
        """Return the requests by region, and the number that `failed`."""
        seen, cluster = Counter(), self.cluster
        for _ in range(seconds * RATE):
            self.finish_until(self.now + 1 / RATE)
            target, key = self.random.choice(targets), hash_of(self.random.randbytes(4))
            key = key if cluster.service.balance.policy == "ring_hash" else -1
            cluster.divert(self.now, target, key)
            endpoint = cluster.pick(self.now, key)
            endpoint.begin(self.now)
            call = cluster.failover and cluster.failover.begin(self.now, endpoint, target)
            outcome = behaviour(endpoint, target)
            latency_s = CLIENT_TIMEOUT_S if outcome == CANCELLED else 0.01 if endpoint.region == "eu" else 0.09
            heapq.heappush(self._ends, (self.now + latency_s, next(self._numbers), latency_s, endpoint, target, call, outcome))
            seen[endpoint.region] += 1
            seen["failed"] += outcome != OK
        return seen

    def finish_until(self, until):
        while self._ends and self._ends[0][0] <= until:
            now, _, latency_s, endpoint, target, call, outcome = heapq.heappop(self._ends)
            if outcome not in (OK, CANCELLED):
                self.cluster.attribute_failure(now, endpoint, target)
            endpoint.finish(now, latency_s, outcome)
            if call:
                self.cluster.failover.end(now, call, outcome)
        self.now = until
        self.cluster.tick(until)

    def set_health(self, is_healthy, endpoints):
        for endpoint in endpoints:
            self.cluster.set_health(endpoint.address, is_healthy, self.now)

    def local(self):
        return [endpoint for endpoint in self.cluster.endpoints if endpoint.region == "eu"]


def healthy(endpoint, target):
    return OK


def failing(*regions, outcome=SERVER_ERROR):
    return lambda endpoint, target: outcome if endpoint.region in regions else OK


@pytest.mark.parametrize("policy", [*POLICIES, "ring_hash"])
def test_a_region_that_fails_its_health_checks_gets_nothing(policy):
    rig = Rig(policy=policy)
    rig.set_health(False, rig.local())
    assert rig.run(5, healthy)["eu"] == 0 and not rig.cluster.panic
    rig.set_health(True, rig.local())
    assert rig.run(5, healthy)["eu"] >= (50 if policy == "ring_hash" else 100)


def test_health_checks_that_fail_everywhere_leave_the_traffic_at_home():
    rig = Rig()
    rig.set_health(False, rig.cluster.endpoints)
    assert rig.run(5, healthy)["us"] == 0 and rig.cluster.panic


@pytest.mark.parametrize("outcome", [SERVER_ERROR, CONNECT_FAILURE, CANCELLED], ids=["errors", "refusals", "hangs"])
@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize("policy", POLICIES)
def test_traffic_leaves_a_failed_region_and_returns(policy, layout, outcome):
    rig = Rig(layout, policy)
    assert rig.run(4, failing("eu", outcome=outcome))["failed"] <= (2.5 * RATE if outcome == CANCELLED else 12)
    assert rig.run(60, failing("eu", outcome=outcome))["failed"] <= (13 if outcome == CONNECT_FAILURE else 4)
    assert all(row["ejected_for_s"] > 0 for row in rig.cluster.snapshot(rig.now)["endpoints"] if row["region"] == "eu")
    rig.run(32, healthy)
    assert rig.run(5, healthy)["us"] == 0
    events = [event["event"] for event in rig.cluster.drain_events() if event["event"].startswith("region")]
    assert events == ["region ejected", "region returned"]


def test_hashed_keys_leave_a_failed_region_for_one_endpoint_each():
    rig = Rig(policy="ring_hash", others=("us", "us"))
    rig.run(30, failing("eu"))
    assert rig.run(20, failing("eu"))["failed"] <= 2
    for key in (hash_of(b"%d" % number) for number in range(100)):
        assert len({rig.cluster.pick(rig.now, key) for _ in range(5)}) == 1
    rig.run(35, healthy)
    assert rig.run(5, healthy)["eu"] > 30


def test_traffic_passes_a_second_failed_region():
    rig = Rig(others=("us", "ap"))
    rig.run(3, failing("eu", "us"))
    assert rig.run(30, failing("eu", "us"))["failed"] <= 8


def test_traffic_comes_home_when_the_other_region_fails_too():
    rig = Rig()
    rig.run(3, failing("eu"))
    rig.run(2, failing("eu", "us"))
    assert rig.run(20, failing("eu", "us"))["us"] <= 3


@pytest.mark.parametrize("layout", ["abc", "aaa", "---", "aa", "--", "ab"])
@pytest.mark.parametrize("policy", POLICIES)
@pytest.mark.parametrize("is_checked", [True, False])
def test_one_bad_replica_sends_nothing_abroad(policy, layout, is_checked):
    rig = Rig(layout, policy)
    bad = rig.local()[0]
    rig.set_health(not is_checked, [bad])
    assert rig.run(40, lambda endpoint, _: SERVER_ERROR if endpoint is bad else OK)["us"] == 0


def test_one_bad_zone_sends_nothing_abroad():
    assert Rig("aaaaaabbb").run(40, lambda endpoint, _: SERVER_ERROR if endpoint.zone == "a" else OK)["us"] == 0


@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize("policy", POLICIES)
@pytest.mark.parametrize("kind", ["every call", "one route", "at random", "long polls"])
def test_an_error_in_every_region_sends_only_trials_abroad(policy, layout, kind):
    rig = Rig(layout, policy)
    behaviours = {
        "every call": failing("eu", "us"),
        "one route": lambda _, target: SERVER_ERROR if target == b"/other" else OK,
        "at random": lambda *_: SERVER_ERROR if rig.random.random() < 0.3 else OK,
        "long polls": lambda _, target: CANCELLED if target == b"/other" else OK,
    }
    assert rig.run(60, behaviours[kind], (b"/messages", b"/other"))["us"] <= 0.015 * 60 * RATE


@pytest.mark.parametrize("layout", ["a", "abc"])
def test_a_repeated_bad_request_sends_only_a_trial_abroad(layout):
    """A client's retries look like an outage, and the next request would have succeeded anywhere."""
    rig = Rig(layout)
    outcomes = iter([SERVER_ERROR] * 3)
    assert rig.run(10, lambda *_: next(outcomes, OK))["us"] <= 3


def test_a_region_that_fails_most_requests_stays_ejected():
    rig = Rig()
    seen = rig.run(120, lambda endpoint, _: SERVER_ERROR if endpoint.region == "eu" and rig.random.random() < 0.8 else OK)
    assert seen["failed"] <= 0.03 * 120 * RATE


def test_an_outage_soon_after_a_failed_trial_is_noticed():
    rig = Rig()
    rig.run(1, failing("eu", "us"))
    rig.run(1, healthy)
    assert rig.run(4, failing("eu"))["failed"] <= 22


def test_a_retry_stays_in_the_region_while_it_has_another_endpoint():
    rig = Rig("---", "random")
    first, second, _ = rig.local()
    assert {rig.cluster.pick(rig.now, -1, second, (first, second)).region for _ in range(200)} == {"eu"}


def test_an_ejection_survives_a_reload():
    rig = Rig()
    rig.run(2, failing("eu"))
    reloaded = Rig()
    reloaded.finish_until(rig.now)
    reloaded.cluster.inherit(rig.cluster, rig.now)
    assert reloaded.run(2, failing("eu"))["eu"] == 0


def test_without_outlier_detection_errors_move_no_region():
    assert Rig(outlier=Outlier(enabled=False)).run(5, failing("eu"))["us"] == 0
