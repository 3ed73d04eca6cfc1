"""`POST /route` uses the balancer that proxied requests use."""

import httpx
import jsonschema
import pytest

from agent.app.reference import DOCUMENT
from agent.features.routing.decision import RouteRequest, decide
from agent.proxy.routing.cluster import Cluster
from agent.proxy.routing.config import Service
from agent.proxy.routing.endpoint import EndpointSpec
from tests.harness.agent import AgentProcess
from tests.harness.proxy.upstream import Upstream

pytestmark = pytest.mark.xdist_group("route")
OK = b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n"


@pytest.fixture(scope="module")
def endpoints():
    with Upstream(OK + b"0") as first, Upstream(OK + b"1") as second:
        yield [f"127.0.0.1:{upstream.port}" for upstream in (first, second)]


@pytest.fixture(scope="module")
def agent(endpoints):
    services = {
        "ai_inference": {"hosts": ["ai"], "endpoints": endpoints, "balance": {"policy": "ring_hash", "hash_on": "header:x-user"}},
        "web": {"hosts": ["*"], "endpoints": endpoints[:1]},
    }
    with AgentProcess({"services": services}) as process:
        yield process


def test_a_user_is_routed_where_the_proxy_sends_them(agent, endpoints):
    with httpx.Client(trust_env=False, timeout=60) as http:
        for user in "abcdefghij":
            served_by = endpoints[http.get(agent.url, headers={"Host": "ai", "X-User": user}).json()]
            decision = agent.post("/route", {"request_type": "ai_inference", "user_id": user})
            assert (decision["endpoint"], decision["unused"]) == (served_by, [])
            assert decision["confidence"] > 0.5 and decision["predicted_latency_ms"] > 0
    jsonschema.validate(decision, DOCUMENT["components"]["schemas"]["RouteDecision"])


def test_catch_all_service_reports_ignored_fields(agent):
    decision = agent.post("/route", {"user_id": "a", "complexity": 0.7})
    assert (decision["service"], decision["confidence"], decision["predicted_latency_ms"]) == ("web", 0.5, None)
    assert decision["unused"] == ["user_id", "complexity"]


@pytest.mark.parametrize(("body", "status"), [({"service": "absent"}, 404), ({"complexity": 2}, 400), ({"usr": "a"}, 400), ([], 400)])
def test_bad_request_is_refused(agent, body, status):
    assert agent.call("/route", body)[0] == status


def test_decisions_leave_probes_for_proxied_requests():
    cluster = Cluster("web", Service(), "", 1)
    assert decide(cluster, RouteRequest(), 0.0) is None
    cluster.update([EndpointSpec("app", 80)], 0.0)
    assert cluster.endpoints[0].breaker.half_open_on_reports(0.0)
    assert [decide(cluster, RouteRequest(), 0.0).endpoint for _ in range(50)] == ["app:80"] * 50
