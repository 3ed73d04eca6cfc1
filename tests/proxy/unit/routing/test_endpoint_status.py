"""What operators see of an endpoint does not wait for the next request, and has no balancer's penalty in it."""

from agent.core.breaker_config import Breaker
from agent.proxy.routing.cluster import Cluster
from agent.proxy.routing.config import Service
from agent.proxy.routing.endpoint import CONNECT_FAILURE, SERVER_ERROR, EndpointSpec


def cluster_of(count: int) -> Cluster:
    cluster = Cluster("web", Service(), "", 1)
    cluster.update([EndpointSpec("127.0.0.1", 8000 + number) for number in range(count)], 0.0)
    return cluster


def test_health_and_breakers_show_without_a_request():
    cluster = cluster_of(6)
    cluster.set_health("127.0.0.1:8000", False, 1.0)
    for _ in range(Breaker().requests_min):
        cluster.endpoints[1].breaker.record_failure(1.0, True, 0.001)
    assert cluster.count_available(1.0) == 4
    rows = cluster.snapshot(1.0)["endpoints"][:3]
    assert [(row["condition"], row["usable"]) for row in rows] == [("unhealthy", False), ("breaker open", False), ("usable", True)]


def test_an_idle_endpoint_is_eligible_once_its_breaker_would_admit_a_probe():
    cluster = cluster_of(2)
    cluster.set_health("127.0.0.1:8000", False, 1.0)
    for endpoint in cluster.endpoints * Breaker().requests_min:
        endpoint.breaker.record_failure(1.0, True, 0.001)
    assert [cluster.count_eligible(now) for now in (1.0, 1.0 + Breaker().open_for)] == [0, 1]


def test_latency_excludes_the_penalty_for_failures():
    endpoint = cluster_of(2).endpoints[0]
    assert endpoint.row(0.0)["latency_ms"] is None
    for outcome in (CONNECT_FAILURE, *[SERVER_ERROR] * 4):
        endpoint.begin(1.0)
        endpoint.finish(1.0, 0.002, outcome)
    row = endpoint.row(1.0)
    assert row["latency_ms"] == 2.0
    assert row["ewma_ms"] >= 500
