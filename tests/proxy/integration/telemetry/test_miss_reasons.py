"""Cache-Status, `why` and the console's list give one reason for a request that the cache did not serve."""

import pytest

from agent.cli.commands.why import as_text
from tests.harness.agent import AgentProcess
from tests.harness.proxy import cache_misses
from tests.harness.proxy.cache_misses import MISSES
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Upstream
from tests.harness.wait import wait_until


@pytest.fixture(scope="module")
def agent():
    with Upstream(cache_misses.serve) as upstream, AgentProcess(cache_misses.config(upstream.address)) as process:
        yield process


def explanation(agent, client, target):
    client.get("/no-store", "web")  # on the same connection, so the request before it has been recorded
    return agent.get(f"/why?target={target}")


def is_stored(found):
    return any(step["store"] for step in found["steps"] if step["step"] == "storage")


@pytest.mark.parametrize("name", MISSES)
def test_every_surface_gives_the_same_reason(agent, name):
    miss = MISSES[name]
    with RawClient(agent.egress) as client:
        status = cache_misses.repeat(client, name).header("cache-status")
        found = explanation(agent, client, f"/{name}")
    assert status.endswith(f"; detail={miss.reason}")
    assert found["miss_reason"] == miss.reason and miss.words in found["miss_meaning"]
    assert found["miss_meaning"] in as_text(found)
    assert found["miss_meaning"] in [group["reason"] for group in agent.get("/why/recent")["groups"]]


@pytest.mark.parametrize("target", ["/large", "/chunked"])
def test_a_body_that_is_too_large_is_never_reported_as_stored(agent, target):
    with RawClient(agent.egress) as client:
        assert "; stored" not in client.get(target, "web").header("cache-status")
        found = explanation(agent, client, target)
    assert (found["miss_reason"], is_stored(found)) == ("too-large", False)


def test_a_first_miss_is_stored_and_a_hit_has_no_reason(agent):
    with RawClient(agent.egress) as client:
        assert client.get("/reload", "default").header("cache-status") == "pilotfish; fwd=uri-miss; fwd-status=200; stored"
        first = explanation(agent, client, "/reload")
        assert (first["miss_reason"], is_stored(first)) == ("nothing-stored", True)
        client.get("/reload", "default", "X-Request-Id: hit")
        assert "miss_reason" not in explanation(agent, client, "/reload")


def test_good_requests_do_not_displace_a_failure(agent):
    with RawClient(agent.egress) as client:
        assert client.get("/broken", "web", "X-Request-Id: broken").status == 500
        for _ in range(1030):
            client.get("/no-store", "web")
    assert agent.get("/why?id=broken")["status"] == 500
    wait_until(lambda: agent.get("/why/recent")["groups"][0]["latest"]["request"]["target"] == "/broken", "the failure to come first")
