"""A failing database behind a chain of three agents: the retry storm, the incident and the console."""

import itertools
import time
from collections import Counter
from contextlib import ExitStack

import jsonschema
import pytest

from tests.harness.agent import AgentProcess
from tests.harness.command import pilotfish
from tests.harness.coordinator.processes import CoordinatorProcess, ask
from tests.harness.net.slow_link import SlowLink
from tests.harness.process.browser import Browser, chromium
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until

USERS = itertools.count()


def chain(stack, database, head=None):
    """edge calls web, web calls api, and api calls db. Each hop retries twice."""
    agents, address = [], database.address
    for caller, callee in (("api", "db"), ("web", "api"), ("edge", "web")):
        service = {"hosts": ["*"], "endpoints": [address], "retries": {"attempts": 2, "on": ["5xx"], "backoff_base": "1ms"}}
        config = {"agent": {"id": f"{caller}-1"}, "services": {callee: service}, "insights": {"interval": "1s"}}
        if head is not None:
            config["control"] = {"coordinators": head.addresses["agents"], "service": caller, "interval": "100ms"}
        agents.append(stack.enter_context(AgentProcess(config)))
        address = agents[-1].addresses["egress"][0]
    return agents


def get(agent):
    with RawClient(agent.egress) as client:
        return client.get("/items", "test", f"X-User: {next(USERS)}").status


def test_a_retry_storm_is_contained():
    with ExitStack() as stack:
        database = stack.enter_context(Upstream(response(status=500)))
        agents = chain(stack, database)

        def amplification():
            database.requests.clear()
            assert get(agents[-1]) == 500
            return len(database.requests)

        assert amplification() == 27
        wait_until(lambda: amplification() == 1, "retries to stop")
        assert [agent.metric("pilotfish_retries_suspended") for agent in agents] == [1, 1, 1]
        database.handler = lambda _: response()
        wait_until(lambda: get(agents[-1]) and all(agent.event("retries resumed") for agent in agents), "retries to resume")
        database.handler = lambda _: response(status=500)
        assert amplification() == 27


@pytest.mark.slow
@pytest.mark.xdist_group("browser")
@pytest.mark.skipif(chromium() is None, reason="there is no Chromium")
def test_an_incident_reaches_the_api_cli_metrics_and_console():
    with ExitStack() as stack:
        database = stack.enter_context(Upstream())
        head = stack.enter_context(CoordinatorProcess({"agents": {"heartbeat": "250ms"}, "insights": {"interval": "300ms"}}))
        agents, intervals = chain(stack, database, head), set()

        def look():
            get(agents[-1])
            return ask(head, "GET", "/v1/insights")[1]

        def warm():
            intervals.update((edge["callee"], edge["seen_at"]) for edge in look()["map"] if edge["latency_s"])
            return min(Counter(callee for callee, _ in intervals)[name] for name in ("web", "api", "db")) > 40

        def explained():
            for incident in look()["incidents"]:
                failing = {symptom["service"] for symptom in incident["symptoms"] if symptom["metric"] == "errors"}
                return failing == {"web", "api", "db"} and [cause["service"] for cause in incident["causes"][:1]] == ["db"]
            return False

        agents[0].post("/load", {"metrics": {"pool": 20, "pool_limit": 20}, "ttl": 300})
        wait_until(lambda: warm() and len(database.requests) > 500, "a baseline", 120)
        database.handler = lambda _: response(status=500)
        wait_until(explained, "one incident caused by db")
        assert head.metric("pilotfish_incidents_open", cause="db") == 1
        with Browser() as browser:
            browser.open(f"http://{head.addresses['coordinator'][0]}/")
            browser.shows("#advice", "db: Cache /items", "ttl_default")
            browser.shows("#incidents", "db: errors went from 0", "Recent changes")
            browser.shows("#predictions", "api-1", "pool", "blocked", "last available replica")
            assert browser.evaluate("document.querySelector('#map .cause text').textContent") == "db"
            browser.screenshot(width=400, height=800)
            assert browser.evaluate("document.documentElement.scrollWidth") <= 400
            assert browser.problems == []
        assert "cause 1  db: errors" in pilotfish("insights", "--coordinator", head.addresses["coordinator"][0]).stdout
        schemas = ask(head, "GET", "/v1/openapi.json")[1]["components"]["schemas"]
        for name in ("Insights", "Recoveries", "Models"):
            jsonschema.validate(ask(head, "GET", f"/v1/{name.lower()}")[1], schemas[name])


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["link", "service"])
def test_a_slow_link_is_told_apart_from_a_slow_service(kind):
    with ExitStack() as stack:
        head = stack.enter_context(CoordinatorProcess({"agents": {"heartbeat": "250ms"}, "insights": {"interval": "300ms"}}))
        app = stack.enter_context(Upstream())

        def agent(name, **config):
            control = {"coordinators": head.addresses["agents"], "service": name, "interval": "100ms"}
            return stack.enter_context(AgentProcess({"agent": {"id": name}, "control": control, **config}))

        api = agent("api", listen={"ingress": "127.0.0.1:0"}, application={"endpoints": [app.address]})
        link = stack.enter_context(SlowLink(("127.0.0.1", int(api.addresses["ingress"][0].rpartition(":")[2]))))
        web, intervals = agent("web", services={"api": {"hosts": ["*"], "endpoints": [link.address]}}), set()

        def look():
            get(web)
            return ask(head, "GET", "/v1/insights")[1]

        def warm():
            intervals.update(edge["seen_at"] for edge in look()["map"] if edge["latency_s"])
            return len(intervals) > 45

        def causes():
            slow = (
                one
                for one in look()["incidents"]
                if any(symptom["value"] > 0.3 for symptom in one["symptoms"] if symptom["metric"] == "latency")
            )
            return [(cause["service"], cause["kind"]) for one in slow for cause in one["causes"][:1]]

        wait_until(warm, "a baseline", 120)
        if kind == "link":
            link.latency_s = 0.2
        else:
            app.handler = lambda _: time.sleep(0.4) or response()
        assert wait_until(causes, "an incident with a cause") == [("api", kind)]
