"""Both consoles show what is true, readably, on a phone and on a laptop."""

import json
from contextlib import ExitStack

import pytest

from tests.fleet.integration.coordinator.test_console_incidents import (
    WIDTHS,
    browser,
    caller_of,
    enter_token,
    fits,
    sees,
    shared,
    start_rollout,
    url_of,
)
from tests.harness.agent import AgentProcess
from tests.harness.coordinator.api import Replicas
from tests.harness.coordinator.control import agent as control_client
from tests.harness.coordinator.processes import CoordinatorProcess
from tests.harness.net.addresses import loopback_address
from tests.harness.process.browser import chromium
from tests.harness.proxy import cache_misses
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.state.sidecar import LoopThread
from tests.harness.wait import wait_until

__all__ = ["browser", "shared"]
pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("browser"), pytest.mark.skipif(chromium() is None, reason="there is no Chromium")]


def open_page_of(browser, agent):
    browser.open(f"http://{agent.admin[0]}:{agent.admin[1]}/")


def top_of(browser, selector, side="top"):
    return browser.evaluate(f"document.querySelector({json.dumps(selector)}).getBoundingClientRect().{side}")


def filter_agents(browser, text):
    browser.evaluate(f"(box => {{ box.value = {text!r}; box.dispatchEvent(new Event('input')); }})(document.getElementById('wanted'))")


def test_an_agent_explains_every_miss_and_keeps_an_old_failure(browser):
    with Upstream(cache_misses.serve) as upstream, AgentProcess(cache_misses.config(upstream.address)) as agent:
        with RawClient(agent.egress) as client:
            client.get("/broken", "web")
            for _ in range(1030):
                client.get("/no-store", "web")
            for name in cache_misses.MISSES.keys() - {"header"}:  # it shares its group with `cookie`
                cache_misses.repeat(client, name)
        open_page_of(browser, agent)
        sees(browser, "#requests", "web/broken", *(miss.words for name, miss in cache_misses.MISSES.items() if name != "header"))
        for width in WIDTHS:
            browser.resize(width, 500)
            wait_until(
                lambda: (
                    browser.evaluate("document.querySelector('nav [href=\"#requests\"]').click()")
                    or 0 <= top_of(browser, "#requests h2") - top_of(browser, "header", "bottom") < 30
                ),
                "the heading to be just below the header",
            )


def test_a_breaker_whose_pause_has_ended_awaits_a_probe(browser):
    status = 500
    with Upstream(lambda _: response("hi", status)) as upstream:
        web = {"hosts": ["*"], "endpoints": [upstream.address], "breaker": {"requests_min": 5, "open_for": "1s", "probes": 1}}
        with AgentProcess({"services": {"web": web}}) as agent, RawClient(agent.egress) as client:
            wait_until(lambda: client.get("/").status == 503, "the breaker to open")
            status = 200
            open_page_of(browser, agent)
            assert "unavailable" not in sees(browser, "#summary", "awaiting a probe")
            assert "breaker open" not in sees(browser, "#services", "will probe on the next request")
            assert client.get("/").status == 200
            sees(browser, "#summary", "all available")


def test_a_sole_endpoint_that_fails_every_request_is_not_shown_as_available(browser):
    status = 500
    with Upstream(lambda _: response("hi", status)) as upstream:
        web = {"hosts": ["*"], "endpoints": [upstream.address]}
        with AgentProcess({"services": {"web": web}}) as agent, RawClient(agent.egress) as client:
            assert [client.get("/").status for _ in range(6)] == [500] * 6
            open_page_of(browser, agent)
            assert "all available" not in sees(browser, "#summary", "1 failing")
            sees(browser, "#services", "failed 6 in a row")
            status = 200
            assert client.get("/").status == 200
            sees(browser, "#summary", "all available")


def test_an_ejected_endpoint_shows_in_both_consoles(browser):
    with ExitStack() as stack:
        upstreams = [stack.enter_context(Upstream(response("hi", status))) for status in (200, 200, 200, 500)]
        head = stack.enter_context(CoordinatorProcess({}))
        control = {"coordinators": [head.addresses["agents"][0]], "interval": "300ms", "security": {"plaintext": True}}
        web = {"hosts": ["*"], "endpoints": [one.address for one in upstreams], "balance": {"policy": "round_robin"}}
        web["outlier"] = {"ejection_base": "5m"}
        agent = stack.enter_context(AgentProcess({"control": control, "services": {"web": web}}))
        client = stack.enter_context(RawClient(agent.egress))
        wait_until(lambda: client.get("/") and '"ejected"' in json.dumps(agent.get("/clusters")), "an ejection")
        open_page_of(browser, agent)
        sees(browser, f"#services [data-key='{upstreams[-1].address}']", "ejected")
        sees(browser, "#summary", "3 of 4", "1 unavailable")
        browser.open(url_of(head))
        sees(browser, "#troubles", "web has unavailable endpoints")


def test_predictions_fit_and_model_latencies_are_bounds(browser):
    endpoint = {"service": "inference-pool", "endpoint": "model-server-1.models.svc:8000", "requests": 123_456, "first_byte_ms": 190}
    latencies = {"first_token_p50_ms": 250, "first_token_p99_ms": 250, "per_token_p50_ms": None}
    tokens = {f"{kind}_tokens_per_s": 10 for kind in ("input", "cached", "output")}
    model = {"service": "llm", "model": "m", "measured_at": "client", "requests_per_s": 2, "errors_per_s": 0.3, **latencies, **tokens}
    with CoordinatorProcess({}) as head:
        browser.open(f"{url_of(head)}/#traffic")
        browser.shows("#live", "live")
        browser.evaluate(f"""(real => window.fetch = async (path, options) => ({{
            "/v1/overview": async () => Response.json({{ ...await (await real(path)).json(), balancing: [{json.dumps(endpoint)}] }}),
            "/v1/inference": () => Response.json([{json.dumps(model)}]),
        }})[path]?.() ?? real(path, options))(fetch)""")
        sees(browser, "#inference", "≤ 250", "0.3")
        for width in WIDTHS:
            browser.resize(width, 900)
            browser.shows("#balancing", "190")
            assert fits(browser, "#balancing .scroll")


def test_a_restart_that_empties_the_list_of_agents_says_so(browser):
    section = {"listen": f"{loopback_address()}:15040", "agents": {"bind": f"{loopback_address()}:7950"}}
    with ExitStack() as stack:
        upstream = stack.enter_context(Upstream(response("hi")))
        with CoordinatorProcess(section) as first:
            _, doomed = (stack.enter_context(caller_of(name, first, upstream)) for name in ("stays", "dies"))
            browser.open(f"{url_of(first)}/#agents")
            browser.shows("#agents", "2 of 2 agents")
            doomed.kill()
        stack.enter_context(CoordinatorProcess(section))
        sees(browser, "#agents", "1 of 1 agent", "agents that died before are not listed")
        configuration = wait_until(lambda: browser.text("#agents td code").strip("–"), "the configuration's hash")
        filter_agents(browser, configuration)
        sees(browser, "#agents", "No agents match")
        browser.press("nav [href='#overview']")
        sees(browser, "#summary", "0 dead since")


def test_every_agent_of_a_large_fleet_can_be_found(browser):
    with CoordinatorProcess({}) as head, ExitStack() as stack:
        thread = LoopThread()
        stack.callback(thread.end)
        host, port = head.addresses["agents"][0].split(":")
        for number in range(120):
            client = thread.do(lambda number=number: control_client(f"web-{number:03}", (host, int(port)), keys=()))
            thread.do(lambda client=client: client.start({}))
            stack.callback(lambda client=client: thread.run(client.stop()))
        browser.open(f"{url_of(head)}/#agents")
        sees(browser, "#agents", "100 of 120 agents")
        filter_agents(browser, "web-119")
        sees(browser, "#agents", "1 of 120 agents", "web-119")


def test_an_order_without_a_response_is_settled_by_its_card(browser):
    with ExitStack() as stack:
        upstream, head = stack.enter_context(Upstream(response("hi"))), stack.enter_context(CoordinatorProcess({}))
        stack.enter_context(caller_of("a", head, upstream))
        start_rollout(head)
        browser.open(f"{url_of(head)}/#rollouts")
        browser.shows("#rollouts", "50 % of traffic")
        browser.evaluate("""window.confirm = () => true; (real => window.fetch = async (path, options) => {
            const response = await real(path, options);
            window.is_cut ??= options.method === "POST" || undefined;
            if (window.is_cut) throw new TypeError("Failed to fetch");
            return response;
        })(fetch)""")
        browser.press("[data-order$=pause]")
        sees(browser, "#outcome", "may or may not have been applied")
        browser.evaluate("window.is_cut = false")
        sees(browser, "#rollouts h3", "paused")
        wait_until(lambda: not browser.text("#outcome"), "the doubt to go")

        browser.press("nav [href='#log']")
        for width in WIDTHS:
            browser.resize(width, 900)
            browser.shows("#audit", "rollout.begun")
            own_gap = top_of(browser, "#audit li .dim") - top_of(browser, "#audit li .name", "bottom")
            assert own_gap < top_of(browser, "#audit li + li .badge") - top_of(browser, "#audit li .dim", "bottom")


def test_signing_in_to_a_stopped_coordinator_says_why_it_fails(browser):
    with Replicas() as replicas:
        browser.open(f"http://{replicas.address()}/")
        browser.shows("#live", "not signed in")
    enter_token(browser, "viewer-1")
    sees(browser, "#refused", "Cannot sign in: the server cannot be reached.")
