"""Outlier ejection: capped, at least one, longer each time, and never for the agent's own errors."""

from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from agent.core.breaker_config import Breaker
from agent.proxy.routing import endpoint as outcome
from agent.proxy.routing.config import Balance, Outlier
from agent.proxy.routing.endpoint import Endpoint
from agent.proxy.routing.endpoint_set import BURST_FAILURES_MAX, EJECTION_MAX_S
from tests.harness.budget import examples
from tests.proxy.unit.routing.support import cluster_of

NO_BREAKER = Breaker(enabled=False)
OUTCOMES = [outcome.OK, outcome.SERVER_ERROR, outcome.GATEWAY_ERROR, outcome.CONNECT_FAILURE, outcome.RESET, outcome.TIMEOUT]


@settings(max_examples=examples(60), deadline=None)
@given(
    st.integers(1, 40),
    st.sampled_from([0.0, 0.1, 0.3, 1.0]),
    st.lists(st.tuples(st.integers(0, 39), st.sampled_from(OUTCOMES), st.integers(1, 6), st.sampled_from([0.0, 1.0, 20.0])), max_size=60),
)
def test_ejections_never_exceed_the_cap(count: int, cap: float, steps: list[tuple[int, int, int, float]]) -> None:
    config = Outlier(consecutive_5xx=3, consecutive_gateway=3, ejected_share_max=cap, success_rate_requests_min=5)
    cluster = cluster_of(count, outlier=config, breaker=NO_BREAKER)
    now = 1.0
    for which, result, times, seconds in steps:
        now += seconds
        endpoint = cluster.endpoints[which % count]
        for _ in range(times):
            endpoint.begin(now)
            endpoint.finish(now, 0.01, result)
        cluster.tick(now)
        assert cluster.pick(now) is not None
        out = [one for one in cluster.endpoints if one.ejected_until > now]
        assert len(out) <= max(1, int(count * cap))
        assert all(one.ejected_until - now <= EJECTION_MAX_S for one in out)
        assert cluster.panic or not any(one.usable for one in out)


@given(st.lists(st.sampled_from([outcome.LOCAL, outcome.CANCELLED, outcome.OVERLOADED]), max_size=100))
def test_local_limits_and_client_disconnects_do_not_eject(results: list[int]) -> None:
    cluster = cluster_of(3)
    for number, result in enumerate(results):
        endpoint = cluster.endpoints[0]
        endpoint.begin(number)
        endpoint.finish(number, 0.01, result)
        cluster.tick(number)
        cluster.pick(number)
    assert [endpoint.ejected_total for endpoint in cluster.endpoints] == [0, 0, 0]
    assert [endpoint.breaker.opened for endpoint in cluster.endpoints] == [0, 0, 0]


def test_small_pool_ejects_one_for_longer_each_time() -> None:
    cluster = cluster_of(3, breaker=NO_BREAKER)
    bad = cluster.endpoints[0]
    now = 1.0
    lasted = []
    for _ in range(12):
        for _ in range(BURST_FAILURES_MAX + 1):
            bad.begin(now)
            bad.finish(now, 0.01, outcome.SERVER_ERROR)
        picked = {cluster.pick(now) for _ in range(30)}
        assert bad not in picked and len(picked) == 2
        lasted.append(bad.ejected_until - now)
        now = bad.ejected_until
        cluster.pick(now)
        assert bad.usable
    assert lasted == [30.0 * min(number, 10) for number in range(1, 13)]
    events = [event["event"] for event in cluster.drain_events()]
    assert events == ["ejected", "returned"] * 12


def test_good_behaviour_makes_the_next_ejection_shorter() -> None:
    cluster = cluster_of(3, breaker=NO_BREAKER)
    bad = cluster.endpoints[0]
    bad.ejections = 3
    for second in range(0, 21, 10):
        cluster.tick(float(second))
    assert bad.ejections == 0


@pytest.mark.parametrize(("base_s", "expected"), [(120.0, [120, 240, 300, 300]), (600.0, [600] * 4)])
def test_repeated_ejections_grow_to_five_minutes(base_s: float, expected: list[int]) -> None:
    cluster = cluster_of(2, outlier=Outlier(ejection_base=base_s))
    assert [cluster.outlier.eject(cluster.endpoints[0], 0.0) for _ in range(4)] == expected


def test_success_rate_and_latency_outliers_are_detected() -> None:
    config = Outlier(success_rate_requests_min=20, latency_factor=3.0, ejected_share_max=1.0, consecutive_5xx=0, consecutive_gateway=0)
    cluster = cluster_of(10, outlier=config, breaker=NO_BREAKER)
    cluster.tick(0.0)
    for index, endpoint in enumerate(cluster.endpoints):
        for number in range(50):
            endpoint.begin(1.0)
            failed = index == 3 and number % 2 == 0
            endpoint.finish(1.0, 0.2 if index == 5 else 0.02, outcome.SERVER_ERROR if failed else outcome.OK)
    cluster.tick(10.0)
    assert [index for index, endpoint in enumerate(cluster.endpoints) if endpoint.ejected_until > 10.0] == [3, 5]
    rules = [event["rule"] for event in cluster.drain_events() if event["event"] == "ejected"]
    assert rules[0].startswith("success rate 50.0%") and rules[1].startswith("mean latency 200.0 ms")


def test_ejected_endpoint_is_the_last_resort() -> None:
    """One of two relays others' errors and is ejected; then the other dies, and its breaker opens before a health check has noticed."""
    cluster = cluster_of(2)
    ejected, dead = cluster.endpoints
    for endpoint, result, times in ((ejected, outcome.GATEWAY_ERROR, 20), (dead, outcome.CONNECT_FAILURE, 20)):
        for _ in range(times):
            endpoint.begin(1.0)
            endpoint.finish(1.0, 0.01, result)
        cluster.pick(1.0)
    assert (ejected.ejected_until > 1.0, dead.breaker.could_allow(1.0)) == (True, False)
    assert {cluster.pick(1.1) for _ in range(20)} == {ejected}


def test_retry_prefers_an_ejected_endpoint_to_the_failed_one() -> None:
    cluster = cluster_of(2)
    ejected, dead = cluster.endpoints
    for _ in range(5):
        ejected.begin(1.0)
        ejected.finish(1.0, 0.01, outcome.GATEWAY_ERROR)
    assert {cluster.pick(1.0) for _ in range(20)} == {dead}
    assert cluster.pick(1.0, -1, dead) is ejected


def test_health_check_recovery_ends_ejection() -> None:
    cluster = cluster_of(2)
    restarted = cluster.endpoints[0]
    for _ in range(5):
        restarted.begin(1.0)
        restarted.finish(1.0, 0.01, outcome.CONNECT_FAILURE)
    cluster.pick(1.0)
    cluster.set_health(restarted.address, False, 2.0)
    assert restarted not in {cluster.pick(2.0) for _ in range(20)}
    cluster.set_health(restarted.address, True, 3.0)
    assert restarted in {cluster.pick(3.0) for _ in range(20)}


def _fail(endpoint: Endpoint, now: float, count: int) -> None:
    for _ in range(count):
        endpoint.begin(now)
        endpoint.finish(now, 0.001, outcome.GATEWAY_ERROR)


def test_failures_in_flight_at_an_ejection_do_not_cause_another() -> None:
    cluster = cluster_of(2)
    stopped = cluster.endpoints[0]
    _fail(stopped, 1.0, 20)
    cluster.pick(1.0)
    _fail(stopped, 1.1, 19)
    cluster.pick(32.0)
    assert (stopped.usable, stopped.ejected_total) == (True, 1)


@pytest.mark.parametrize("policy", ["p2c_ewma", "ring_hash"])
def test_an_ejected_endpoint_is_tried_before_a_call_fails(policy: Any) -> None:
    cluster = cluster_of(3, balance=Balance(policy=policy))
    ejected, first, second = cluster.endpoints
    _fail(ejected, 1.0, 20)
    assert cluster.pick(1.0, 7, first, (first,)) is second
    assert cluster.pick(1.0, 7, second, (first, second)) is ejected


def test_an_endpoint_that_refused_connections_is_soon_tried_again() -> None:
    cluster = cluster_of(2)
    stopped = cluster.endpoints[0]
    for _ in range(5):
        stopped.begin(1.0)
        stopped.finish(1.0, 0.001, outcome.CONNECT_FAILURE)
    usable = []
    for now in (1.0, 2.9, 3.1):
        cluster.tick(now)
        cluster.pick(now)
        usable.append(stopped.usable)
    assert usable == [False, False, True]


def test_one_healthy_replica_of_three_takes_the_calls() -> None:
    cluster = cluster_of(3)
    failures = 0
    for number in range(3000):
        now = 1.0 + number / 100
        cluster.tick(now)
        endpoint = cluster.pick(now)
        is_healthy = endpoint is cluster.endpoints[0]
        endpoint.begin(now)
        endpoint.finish(now, 0.01, outcome.OK if is_healthy else outcome.SERVER_ERROR)
        failures += not is_healthy
    assert failures < 100
