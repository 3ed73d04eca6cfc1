"""The coordinator's console, as a headless Chromium shows it."""

import json
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from agent.cli.main import main
from pilotfish.distributed import DistributedSystemsManager
from tests.harness.agent import AgentProcess
from tests.harness.coordinator.control import agent
from tests.harness.coordinator.processes import CoordinatorProcess, ask
from tests.harness.fleet_demo import component_states
from tests.harness.process.browser import Browser, chromium
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.state.sidecar import LoopThread
from tests.harness.wait import wait_until

pytestmark = [pytest.mark.xdist_group("browser"), pytest.mark.skipif(chromium() is None, reason="there is no Chromium")]


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with Browser() as browser:
        yield browser
        assert browser.problems == []


def agent_of(name: str, head: AgentProcess, upstream: Upstream) -> AgentProcess:
    control = {"coordinators": [head.addresses["agents"][0]], "interval": "300ms", "security": {"plaintext": True}}
    services = {"web": {"hosts": ["*"], "endpoints": [upstream.address]}, "web-2": {"endpoints": [upstream.address]}}
    return AgentProcess({"agent": {"id": name, "region": "eu", "zone": name}, "control": control, "services": services})


def test_console_shows_fleet_changes_and_its_button_works(browser: Browser) -> None:
    with ExitStack() as stack:
        upstream, head = stack.enter_context(Upstream(response("hi"))), stack.enter_context(CoordinatorProcess({}))
        one, two = (stack.enter_context(agent_of(name, head, upstream)) for name in "ab")
        browser.open(f"http://{head.addresses['coordinator'][0]}/")
        browser.shows("#agents", "a", "b", "alive", "eu: a 1, b 1", "MiB")
        with RawClient(one.egress) as client:
            for _ in range(120):
                assert client.get("/").status == 200
        browser.shows("#services", "web", "web-2")
        plan = {"to": "web-2", "step_for": "1h", "step_max": "2h", "window": "300ms"}
        assert ask(head, "PUT", "/v1/rollouts/web", plan)[0] == 200
        browser.shows("#rollouts", "web → web-2", "running")
        browser.shows("#audit", "rollout.begun", "anonymous")
        browser.evaluate("window.confirm = () => true")
        browser.evaluate("document.querySelector('button[data-order$=\"/back\"]').click()")
        browser.shows("#rollouts", "rolled back")
        two.kill()
        browser.shows("#troubles", "b has not reported")
        assert component_states(browser)["failure_detection"] == "degraded"
        browser.shows("#events", "dead", "b")
        browser.evaluate("(box => { box.value = 'zzz'; box.dispatchEvent(new Event('input')); })(document.getElementById('wanted'))")
        browser.shows("#agents", "No agents match the filter.")
        for dark in (False, True):
            assert browser.screenshot(width=400, height=800, dark=dark)[:4] == b"\x89PNG"
            assert browser.evaluate("document.documentElement.scrollWidth") <= 400
        browser.open("about:blank")  # before the coordinator stops


def test_console_command_and_manager_agree_on_a_missed_target(browser: Browser, capsys) -> None:
    with ExitStack() as stack:
        upstream, head = stack.enter_context(Upstream(response("no", status=500))), stack.enter_context(CoordinatorProcess({}))
        sidecar = stack.enter_context(agent_of("a", head, upstream))
        client = stack.enter_context(RawClient(sidecar.egress))
        url = f"http://{head.addresses['coordinator'][0]}"
        host, port = sidecar.admin
        config = {"coordinator": url, "sidecar": {"admin": f"{host}:{port}"}, "performance_targets": {"target_cache_hit_rate": 95}}
        manager = stack.enter_context(DistributedSystemsManager(config))
        missed = "eu: availability is 0 %, target ≥ 99.9 %"

        browser.open(url)
        browser.shows("#targets", "≥ 95 %")
        assert drawn_history(browser, [1, 1, None, 0, 0]) == ["0.0,2.0 24.0,2.0", "72.0,24.0 96.0,24.0"]
        wait_until(lambda: client.get("/").status >= 500 and missed in browser.text("#troubles"), "the missed target")
        overview = manager.get_system_overview()
        assert main(["fleet", "status", "--coordinator", url]) == 0

        assert missed in capsys.readouterr().out
        assert (overview["system_status"], overview["missed_targets"]) == ("degraded", [missed])
        assert overview["regions"]["eu"]["failure_rate"] == 100
        assert overview["component_health"]["caching"]["state"] == component_states(browser)["caching"] == "off"
        browser.open("about:blank")


def test_each_area_has_a_link_and_the_overview_fits_a_screen(browser: Browser) -> None:
    def visible_panels():
        return browser.evaluate("[...document.querySelectorAll('main > section')].filter((one) => one.offsetHeight).map((one) => one.id)")

    with CoordinatorProcess({}) as head:
        address = f"http://{head.addresses['coordinator'][0]}/"
        browser.open(address + "#scaling")
        browser.shows("#live", "live")
        assert visible_panels() == ["rollouts", "scaling", "shards"]
        seen = set()
        for area in browser.evaluate("[...document.querySelectorAll('nav a')].map((link) => link.hash)"):
            browser.evaluate(f"document.querySelector('nav a[href=\"{area}\"]').click()")
            wait_until(lambda area=area: browser.evaluate("document.querySelector('nav [aria-current]').hash") == area, area)
            seen.update(visible_panels())
            browser.screenshot(width=400, height=800)
            assert browser.evaluate("document.documentElement.scrollWidth") <= 400
        assert seen | {"troubles"} == set(browser.evaluate("[...document.querySelectorAll('main > section')].map((one) => one.id)"))
        browser.open(address + "#unknown")
        wait_until(lambda: visible_panels() == ["summary", "components", "troubles", "targets", "models"], "the overview")
        browser.screenshot(width=1400, height=900)
        without_problems = "document.getElementById('troubles').hidden = true; document.documentElement.scrollHeight"
        assert browser.evaluate(without_problems) <= 900
        browser.open("about:blank")


@pytest.mark.parametrize(("egress", "total"), [(58, "58"), (0, "27")])
@pytest.mark.slow
def test_ingress_and_host_usage_are_shown_separately(browser: Browser, egress: int, total: str) -> None:
    sections = {
        "services": {"web": {"requests_per_s": float(egress)}, "application": {"requests_per_s": 27.0}},
        "vitals": {"cpu": 0.8, "memory": 0.5, "process_cpu": 0.12, "process_memory_bytes": 40 << 20},
    }
    with CoordinatorProcess({}) as head, ExitStack() as stack:
        thread = LoopThread()
        stack.callback(thread.end)
        host, port = head.addresses["agents"][0].split(":")
        client = thread.do(lambda: agent("web-1", (host, int(port)), keys=()))
        for name, section in sections.items():
            client.report(name, section.copy)
        thread.do(lambda: client.start({}))
        stack.callback(lambda: thread.run(client.stop()))
        browser.open(f"http://{head.addresses['coordinator'][0]}/")
        wait_until(lambda: browser.text("#summary .tile:nth-child(3) strong") == total, "the request rate of one direction")
        cells = browser.evaluate("[...document.querySelectorAll('#agents td')].map((cell) => cell.textContent)")
        assert cells[3:6] == ["12 %", "40.0 MiB", "80 % / 50 %"]
        assert cells[7:9] == [str(egress), "27"]
        browser.open("about:blank")


def drawn_history(browser, values):
    """Return the points of each line that the table of targets draws for a reading's values."""
    reading = {"title": "lag", "history": values[:-1], "value": values[-1], "met": None}
    overview = json.dumps({"health": {"scopes": [{"kind": "fleet", "readings": {"lag": reading}}]}})
    return browser.evaluate(f"""import('/ui/health.js')
        .then((page) => [...page.targets({overview})[0].querySelectorAll('polyline')])
        .then((lines) => lines.map((line) => line.getAttribute('points')))""")
