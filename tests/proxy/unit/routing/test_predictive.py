"""The `ml_optimized` policy in virtual time."""

from collections import Counter
from math import isfinite
from random import Random

import pytest

from agent.core.models.spec import Sample
from agent.features.routing.decision import RouteRequest, decide
from agent.features.routing.model import BALANCING_MODEL, sample, score
from agent.proxy.routing.config import Balance, ModelApi, Service
from agent.proxy.routing.endpoint import OK, SERVER_ERROR, EndpointSpec, hash_of
from agent.proxy.routing.predictive.cluster import PredictiveCluster
from agent.proxy.routing.predictive.cost import CLASSES_MAX, CostTable
from agent.proxy.routing.predictive.estimator import Prediction
from agent.proxy.routing.predictive.load_report import RESOURCES, parse_report, pressure
from loadtest.balancing.simulation import simulate
from loadtest.balancing.workload import Request, backends, percentile, uniform
from tests.proxy.unit.routing.support import head_of


class Driver:
    """Endpoints are identified by their ports, from 1."""

    def __init__(self, regions=("",) * 4, seed=1, zone_preference=True, model_api=None):
        service = Service(balance=Balance(policy="ml_optimized", zone_preference=zone_preference), model_api=model_api)
        self.cluster = PredictiveCluster("llm", service, "", seed, "eu")
        self.cluster.update([EndpointSpec("host", port, region=region) for port, region in enumerate(regions, 1)], 0.0)
        self.now = 1.0

    def open(self, user=None, size=-1, complexity=-1.0):
        cluster = self.cluster
        cluster.tick(self.now)
        cluster.in_flight += 1
        request = cluster.estimator.costs.classify(b"chat", size, complexity)
        endpoint = cluster.pick_for(self.now, request, -1 if user is None else hash_of(b"%d" % user), None)
        prediction = Prediction(cluster.estimator, endpoint, request)
        prediction.begin(self.now)
        endpoint.begin(self.now)
        return endpoint, prediction

    def call(self, latency=lambda port: 0.1, outcome=OK, **request):
        endpoint, self.last = self.open(**request)
        self.now += latency(endpoint.port)
        self.last.finish(self.now, outcome)
        endpoint.finish(self.now, latency(endpoint.port), outcome)
        self.cluster.in_flight -= 1
        return endpoint.port

    def calls(self, count, *arguments, **request):
        return Counter(self.call(*arguments, **request) for _ in range(count))

    def route(self, **request):
        return decide(self.cluster, RouteRequest(**request), self.now)

    def report(self, port, **load):
        self.cluster.estimator.stats[f"host:{port}"].set_report(load, self.now, from_header=True)


@pytest.mark.parametrize(("fleet", "limit"), [("sizes", 0.7), ("uniform", 1.03)])
def test_tail_latency_and_calibration_under_load(fleet, limit):
    random = Random(1)
    requests = uniform([Request(800.0, 0, 0)] * 4000, 1)
    if fleet != "uniform":
        requests = [Request(one.at, random.choice((200, 1000, 4000)), random.randint(20, 400)) for one in requests]
    ours, theirs = (simulate(policy, requests, backends(fleet, requests, 0.85), 1) for policy in ("ml_optimized", "least_request"))
    assert percentile(ours.first_token_s, 0.99) < limit * percentile(theirs.first_token_s, 0.99)
    assert max(abs(confidence - on_time) for count, confidence, on_time in ours.calibration() if count > 300) < 0.06


@pytest.mark.parametrize(("cheap", "costly"), [({"size": 100}, {"size": 9000}), ({"complexity": 0.1}, {"complexity": 0.9})])
def test_cost_is_learned(cheap, costly):
    driver = Driver()
    for _ in range(300):
        driver.call(lambda port: 0.1, **cheap)
        short = driver.last.first_byte_s
        driver.call(lambda port: 2.0, **costly)
    assert (short, driver.last.first_byte_s) == pytest.approx((0.1, 2.0), rel=0.2)


def test_slow_endpoint_is_avoided_until_it_recovers():
    driver = Driver()
    driver.calls(200)
    assert driver.calls(1000, lambda port: 2.0 if port == 1 else 0.1)[1] < 30
    assert driver.calls(2000, lambda port: 0.09 if port == 1 else 0.1)[1] > 400


def test_open_streams_count_as_load():
    driver = Driver()
    for _ in range(400):
        endpoint, prediction = driver.open()
        prediction.first_byte(driver.now + (0.09 if endpoint.port == 1 else 0.1), OK)
    assert all(70 < endpoint.in_flight < 140 for endpoint in driver.cluster.endpoints)


@pytest.mark.parametrize("resource", RESOURCES)
def test_saturated_endpoint_is_avoided_until_its_report_expires(resource):
    driver = Driver()
    driver.calls(100)
    driver.report(1, **{resource: 0.99})
    assert driver.calls(90)[1] == 0
    assert driver.calls(300, lambda port: 0.09 if port == 1 else 0.1)[1] > 30


def test_agents_agree_on_affinity_and_a_failure_moves_only_its_keys():
    one, other = Driver(seed=1), Driver(seed=2)
    homes = [one.call(user=user) for user in range(100)]
    assert set(homes) == {1, 2, 3, 4}
    other.cluster.set_health("host:1", False, other.now)
    assert all((other.call(user=user) == home) == (home != 1) for user, home in enumerate(homes))


def test_affinity_is_bounded():
    driver = Driver()
    home = driver.call(user=7)
    counts = Counter(driver.open(user=7)[0].port for _ in range(100))
    assert 25 < counts[home] <= max(counts.values()) <= 34


def test_traffic_leaves_a_slow_region_and_returns():
    driver = Driver(("eu", "eu", "us"))
    assert driver.calls(200)[3] == 0
    assert driver.calls(500, lambda port: 0.2 if port == 3 else 3.0)[3] > 350
    driver.calls(500, lambda port: 0.2 if port == 3 else 0.1)
    assert driver.calls(200)[3] == 0


def test_route_uses_origin_and_resources():
    driver = Driver(("eu", "eu", "us"))
    assert (driver.route(region="us").region, driver.route().region, driver.route(region="mars").unused) == ("us", "eu", ["region"])
    driver.report(1, memory=0.6)
    assert {driver.route(user_id=str(user), resources={"memory": 50.0}).endpoint for user in range(30)} == {"host:2"}
    assert {driver.route().endpoint for _ in range(30)} == {"host:1", "host:2"}


def test_failures_lower_confidence():
    driver = Driver(("",))
    assert (driver.route().confidence, driver.route().predicted_latency_ms) == (0.5, None)
    for number in range(400):
        driver.call(outcome=OK if number % 4 else SERVER_ERROR)
    assert driver.route().confidence == pytest.approx(0.75, abs=0.05)


def test_reload_keeps_estimates_and_old_requests_can_retry():
    old, new = Driver(), Driver(("",))
    old.calls(100)
    new.cluster.inherit(old.cluster, old.now)
    assert new.route().predicted_latency_ms == pytest.approx(100, rel=0.1)
    assert len(old.calls(50)) == 4


def test_request_classes_ignore_identifiers_and_bad_hints_and_are_bounded():
    table = CostTable(0.03)

    def classify(path, hint=""):
        return table.classify_head(head_of(f"GET {path} HTTP/1.1\nHost: a\nX-Pilotfish-Complexity: {hint}"))

    assert classify("/v1/rooms/17/say") is classify("/v1/rooms/a9f/say") is not classify("/v1/rooms/17/join")
    assert {classify("/", hint) for hint in ("nan", "inf", "-1", "7", "high", "")} == {classify("/")} != {classify("/", "0.5")}
    for number in range(3 * CLASSES_MAX):
        table.classify(b"%d" % number, number, 0.5)
    assert len(table) <= CLASSES_MAX


def test_load_report_parser():
    assert parse_report(b"TEXT cpu_utilization=0.3, eps=1,named_metrics.kv_cache_usage_perc=0.4") == {"cpu": 0.3, "ai": 0.4}
    random = Random(1)
    pieces = [b"cpu_utilization=", b",", b"=", b" ", b"nan", b"inf", b"-", b"1", b"e999", b".", b"\xff", b"\0"]
    for _ in range(3000):
        report = parse_report(b"TEXT " + b"".join(random.choices(pieces, k=random.randrange(6))))
        assert all(isfinite(value) and value >= 0 for value in report.values()) and 1 <= pressure(report) <= 2


def test_the_default_policy_balances_streams_as_well_as_least_request():
    random = Random(1)
    requests = [Request(number / 5, round(random.lognormvariate(7, 1)), random.randint(50, 400)) for number in range(1_500)]
    default, least = (simulate(policy, requests, backends("speeds", requests, 0.8), 1) for policy in ("p2c_ewma", "least_request"))
    assert percentile(default.first_token_s, 0.99) <= 1.2 * percentile(least.first_token_s, 0.99)


def test_the_fleet_model_gets_samples_without_load_reports():
    driver = Driver()
    for stats in driver.cluster.estimator.stats.values():
        score(stats, None)
    driver.calls(20)
    samples = [Sample(0.0, *sample(outcome)) for outcome in driver.cluster.estimator.outcomes]
    assert len(samples) == 16 and all(map(BALANCING_MODEL.accepts, samples))  # an endpoint's first request has no prediction


@pytest.mark.parametrize("zone_preference", [True, False])
def test_an_origin_prefers_the_region_that_contains_it(zone_preference):
    driver = Driver(("eu", "us"), zone_preference=zone_preference)
    for origin, region in (("us-east-1", "us"), ("us", "us"), ("eu-central-1", "eu")):
        decisions = [driver.route(region=origin) for _ in range(20)]
        assert {(decision.region, *decision.unused) for decision in decisions} == {(region,)}
    assert driver.route(region="usa").unused == ["region"]


def test_complexity_ranks_the_prompt_sizes_of_a_model_service():
    driver = Driver(model_api=ModelApi())
    assert driver.route(complexity=0.9).unused == ["complexity"]
    for _ in range(50):
        driver.call(lambda port: 0.1, size=100)
        driver.call(lambda port: 1.0, size=9000)
    simple, hard = driver.route(complexity=0.3), driver.route(complexity=0.7)
    assert simple.unused == hard.unused == [] and hard.predicted_latency_ms > 3 * simple.predicted_latency_ms
