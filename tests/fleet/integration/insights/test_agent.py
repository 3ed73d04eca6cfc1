"""Signals, predictions and advice in an agent without a coordinator."""

import itertools
import threading
from contextlib import ExitStack

import jsonschema
import pytest
import yaml

from agent.app.reference import DOCUMENT
from tests.harness.agent import AgentProcess
from tests.harness.command import pilotfish
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until


def advice(agent, kind):
    return next((one for one in agent.get("/insights")["advice"] if one["kind"] == kind), None)


def test_every_source_feeds_signals_and_a_filling_pool_is_predicted(tmp_path):
    scrapes = itertools.count(30)
    with Upstream(lambda _: response(f'db_busy{{pool="a"}} 1\ndb_busy{{pool="b"}} {next(scrapes)}\n')) as app:
        insights = {"interval": "50ms", "metrics_url": f"http://{app.address}/", "limits": {"db_busy": 170, "typo": 1}}
        insights |= {"disks": [str(tmp_path)], "memory_request": "1TiB", "sizing_window": "1s"}
        with AgentProcess(
            {"listen": {"ingress": "127.0.0.1:0"}, "application": {"endpoints": [app.address]}, "insights": insights}
        ) as agent:
            agent.post("/load", {"metrics": {"pool": 3, "pool_limit": 20}, "ttl": 300})
            wait_until(lambda: any(event.get("signal") == "db_busy" for event in agent.events), "a prediction", 120)
            found = agent.get("/insights")
            jsonschema.validate(found, DOCUMENT["components"]["schemas"]["Insights"])
            assert {"memory", "descriptors", "queue", "errors", "disk", f"disk:{tmp_path}"} < found["signals"].keys()
            assert found["problems"] == {"limits": "no source reports typo"}
            assert agent.metric("pilotfish_signal_usage_ratio", signal="pool") == 0.15
            assert b'pilotfish_predicted_failure_seconds{signal="db_busy"}' in agent.call("/metrics")[1]
            shown = pilotfish("insights", "--admin", agent.addresses["admin"]).stdout
            assert "of its limit (170)" in shown and "Lower the memory request" in shown
            assert "Recovery needs a coordinator" in shown


@pytest.mark.parametrize("answer", [response(status=500), response("process_open_fds{oops 1"), response("#" * 5_000_000)], ids=len)
def test_a_broken_metrics_endpoint_is_reported(answer):
    with Upstream(answer) as app, AgentProcess({"insights": {"metrics_url": f"http://{app.address}/"}}) as agent:
        assert "cannot scrape" in wait_until(lambda: agent.get("/insights")["problems"], "a problem")["metrics_url"]


def test_insights_explain_the_warm_up():
    with AgentProcess({"insights": {"interval": "1s", "memory_limit": "1TiB"}}) as agent:
        agent.post("/load", {"metrics": {"pool": 3, "pool_limit": 20}, "ttl": 300})
        wait_until(lambda: "pool" in agent.get("/insights")["signals"], "a sample")
        shown = pilotfish("insights", "predictions", "--admin", agent.addresses["admin"]).stdout
        assert shown.startswith("Predictions: none\nTrends count only after 90 samples")


def shop(request):
    if request.target == "/profile":
        return response(request.header("x-shopper"))
    return response(request.header("x-store"), headers=[("Cache-Control", "no-store")] if request.target == "/stock" else [])


def test_applying_cache_advice_gives_hits_and_keeps_callers_apart():
    with Upstream(shop) as upstream:
        service = {"hosts": ["*"], "endpoints": [upstream.address]}
        with AgentProcess({"services": {"shop": service}, "insights": {"interval": "200ms"}}) as agent, RawClient(agent.egress) as client:
            numbers = itertools.count()

            def browse():
                number = next(numbers)
                for path in ("/profile", "/stock", f"/search?q={number}", "/products/7"):
                    client.get(path, "test", f"X-Shopper: {number}", f"X-Store: {number % 2}")
                return agent.get("/insights")["advice"]

            (found,) = wait_until(browse, "advice")
        assert found["summary"] == "Cache /products"
        upstream.requests.clear()
        service |= yaml.safe_load(found["apply"])["services"]["shop"]
        with AgentProcess({"services": {"shop": service}}) as agent, RawClient(agent.egress) as client:
            bodies = [client.get("/products/7", "test", f"X-Shopper: {n}", f"X-Store: {n % 2}").body for n in range(4)]
        assert bodies == [b"0", b"1", b"0", b"1"]
        assert len(upstream.requests) == 2


def test_a_full_connection_pool_is_a_bottleneck():
    release = threading.Event()
    with ExitStack() as stack:
        upstream = stack.enter_context(Upstream(lambda _: release.wait() and response()))
        service = {"hosts": ["*"], "endpoints": [upstream.address], "limits": {"connections_max": 1}}
        agent = stack.enter_context(AgentProcess({"services": {"db": service}, "insights": {"interval": "50ms"}}))
        stack.callback(release.set)
        for _ in range(3):
            stack.enter_context(RawClient(agent.egress)).send(b"GET / HTTP/1.1\r\nHost: db\r\n\r\n")
        found = wait_until(lambda: advice(agent, "bottleneck"), "advice")
        assert yaml.safe_load(found["apply"]) == {"services": {"db": {"limits": {"connections_max": 2}}}}


def test_requests_waiting_in_the_application_are_its_queue():
    release = threading.Event()
    with ExitStack() as stack:
        app = stack.enter_context(Upstream(lambda _: release.wait() and response()))
        config = {"listen": {"ingress": "127.0.0.1:0"}, "application": {"endpoints": [app.address]}, "insights": {"interval": "50ms"}}
        agent = stack.enter_context(AgentProcess(config))
        stack.callback(release.set)
        ingress = "127.0.0.1", int(agent.addresses["ingress"][0].rpartition(":")[2])
        for _ in range(3):
            stack.enter_context(RawClient(ingress)).send(b"GET / HTTP/1.1\r\nHost: app\r\n\r\n")
        wait_until(lambda: agent.get("/insights")["signals"].get("queue") == {"value": 3, "limit": 1000}, "the queue")


def test_ingress_errors_feed_the_error_signal():
    with Upstream(response(status=500)) as app:
        config = {"listen": {"ingress": "127.0.0.1:0"}, "application": {"endpoints": [app.address]}, "insights": {"interval": "200ms"}}
        with AgentProcess(config) as agent, RawClient(("127.0.0.1", int(agent.addresses["ingress"][0].rpartition(":")[2]))) as client:
            wait_until(lambda: client.get() and agent.event("failure predicted"), "a prediction")
            assert agent.event("failure predicted").items() >= {"signal": "errors", "seconds_left": 0}.items()
