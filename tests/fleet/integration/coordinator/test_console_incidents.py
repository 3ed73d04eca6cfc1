"""The consoles in an incident, on a phone and on a laptop, used with the keyboard."""

import asyncio
import hashlib
import json
import os
import signal
import ssl
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

import pytest

from agent.cli.main import main
from agent.fleet.coordinator.config import CoordinatorTls
from tests.harness.agent import AgentProcess
from tests.harness.coordinator import etcd
from tests.harness.coordinator.api import Replicas, token
from tests.harness.coordinator.chat_pods import ChatFleet
from tests.harness.coordinator.processes import CoordinatorProcess, ask
from tests.harness.kubernetes.pod_objects import running_pod
from tests.harness.kubernetes.watch_api import WatchApi
from tests.harness.net.addresses import loopback_address
from tests.harness.net.certificate_authority import Authority
from tests.harness.process.browser import Browser, chromium
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Received, Upstream, response
from tests.harness.wait import wait_until

pytestmark = [pytest.mark.xdist_group("browser"), pytest.mark.skipif(chromium() is None, reason="there is no Chromium")]

WIDTHS = (390, 1280)
PLAN = {"to": "web-2", "steps": ["50%", "75%", "100%"], "step_for": "1h", "step_max": "2h"}


@pytest.fixture(scope="module")
def shared() -> Iterator[Browser]:
    with Browser() as browser:
        yield browser


@pytest.fixture
def browser(shared: Browser) -> Iterator[Browser]:
    """Chromium logs each refused request, and must log nothing else."""
    shared.problems.clear()
    yield shared
    shared.open("about:blank")
    assert [text for text in shared.problems if not text.startswith("Failed to load resource")] == []


def sees(browser: Browser, selector: str, *words: str) -> str:
    """Wait until the element is visible with these words at each width, on a page that does not scroll sideways."""
    for width in WIDTHS:
        browser.resize(width, 900)
        text = browser.shows(selector, *words)
        assert browser.evaluate(f"document.querySelector({json.dumps(selector)}).checkVisibility()")
        assert browser.evaluate("document.documentElement.scrollWidth") <= width
    return text


def fits(browser: Browser, selector: str) -> bool:
    return bool(browser.evaluate(f"(box => box.scrollWidth <= box.clientWidth)(document.querySelector({json.dumps(selector)}))"))


def enter_token(browser: Browser, text: str) -> None:
    wait_until(lambda: browser.evaluate("document.activeElement.id") == "token", "the form to have the focus")
    browser.call("Input.insertText", text=text)
    browser.key("Enter")


def url_of(head: CoordinatorProcess) -> str:
    return f"http://{head.addresses['coordinator'][0]}"


def caller_of(name: str, head: CoordinatorProcess, upstream: Upstream) -> AgentProcess:
    control = {"coordinators": [head.addresses["agents"][0]], "interval": "300ms", "security": {"plaintext": True}}
    services = {"web": {"hosts": ["*"], "endpoints": [upstream.address]}, "web-2": {"endpoints": [upstream.address]}}
    return AgentProcess({"agent": {"id": name, "region": "eu"}, "control": control, "services": services})


def start_rollout(head: CoordinatorProcess, **headers: str) -> None:
    wait_until(lambda: ask(head, "PUT", "/v1/rollouts/web", PLAN, **headers)[0] == 200, "the rollout to start", interval_s=0.2)
    # Without traffic there is no baseline, so the rollout takes no step by itself.
    wait_until(lambda: ask(head, "POST", "/v1/rollouts/web/next", {}, **headers)[0] == 200, "the first step to be allowed", interval_s=0.2)
    wait_until(lambda: (row := ask(head, "GET", "/v1/rollouts/web")[1])["share"] == 0.5 and not row["missing"], "the first step")


@contextmanager
def frozen(process: AgentProcess) -> Iterator[None]:
    os.kill(process.process.pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(process.process.pid, signal.SIGCONT)


@pytest.mark.parametrize("width", WIDTHS)
def test_bad_tokens_leave_the_form_and_lock_nobody_out(browser: Browser, width: int) -> None:
    with Replicas() as replicas:
        coordinator = replicas.each["a"]
        refused = coordinator.access_control.refused
        browser.resize(width, 900)
        browser.open(f"http://{replicas.address()}/")
        browser.shows("#live", "not signed in")
        assert browser.text("#refused") == ""
        for typed, error in (("wrong", "not known"), ("“viewer-1”", "remove any quotes"), ("agent-1", "has the role agent")):
            enter_token(browser, typed)
            browser.shows("#refused", error)
            assert browser.evaluate("sessionStorage.length") == 0
        assert refused["token"] == 1
        enter_token(browser, " viewer-1 ")
        browser.shows("#account", "viewer-1 (viewer)")
        browser.press("#account [data-account=open]")
        enter_token(browser, "operator-1")
        browser.shows("#account", "operator-1 (operator)")
        browser.shows("#summary", "agents alive")
        assert browser.evaluate("document.documentElement.scrollWidth") <= width

        replicas.do(lambda: coordinator.reconfigure(type(replicas.config)(tokens=(token("new", "viewer"),))))
        browser.shows("#refused", "Signed out", "not known")
        assert browser.evaluate("sessionStorage.length") == 0
        enter_token(browser, "new")
        browser.press("#account [data-account=leave]")
        browser.shows("#live", "not signed in")
        assert (browser.text("#summary"), browser.text("#refused"), browser.evaluate("sessionStorage.length")) == ("", "", 0)


async def tunnel(address: str, context: ssl.SSLContext) -> asyncio.Server:
    """Presents a client certificate for the browser. Headless Chromium can select one only through a machine-wide policy."""
    host, _, port = address.rpartition(":")

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            while data := await reader.read(65536):
                writer.write(data)
        writer.close()

    async def connect(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        far_reader, far_writer = await asyncio.open_connection(host, int(port), ssl=context)
        await asyncio.gather(copy(reader, far_writer), copy(far_reader, writer))

    return await asyncio.start_server(connect, "127.0.0.1", 0)


@pytest.mark.parametrize("person", ["ada", "stranger"])
def test_a_client_certificate_signs_in_if_it_has_a_role(browser: Browser, tmp_path, person: str) -> None:
    authority = Authority()
    own = authority.write(tmp_path / "own", "spiffe://mesh/coordinator")
    files = authority.write(tmp_path / person, f"spiffe://mesh/{person}")
    context = ssl.create_default_context(cafile=own.authorities)
    context.check_hostname = False
    context.load_cert_chain(files.certificate, files.key)
    paths = {"certificate": own.certificate, "key": own.key, "authorities": own.authorities}
    with Replicas(tls=CoordinatorTls(**paths, trust_domain="mesh", roles={"/ada": "operator"})) as replicas:
        server = replicas.run(tunnel(replicas.address(), context))
        browser.open(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/")
        if person == "ada":
            assert "Sign out" not in sees(browser, "#account", "spiffe://mesh/ada (operator, by certificate)")
            sees(browser, "#summary", "agents alive")
        else:
            sees(browser, "#refused", "spiffe://mesh/stranger has no role")
            enter_token(browser, "viewer-1")
            sees(browser, "#account", "viewer-1 (viewer)")
        browser.open("about:blank")
        replicas.do(server.close)


@pytest.mark.slow
def test_a_rollback_names_the_agent_that_it_missed(browser: Browser, capsys) -> None:
    tokens = [{"name": "ada", "role": "operator", "sha256": hashlib.sha256(b"secret").hexdigest()}]
    with ExitStack() as stack:
        upstream = stack.enter_context(Upstream(response("hi")))
        head = stack.enter_context(CoordinatorProcess({"anonymous": "viewer", "tokens": tokens}))
        _, cut_off = (stack.enter_context(caller_of(name, head, upstream)) for name in ("near", "far"))
        start_rollout(head, Authorization="Bearer secret")
        browser.open(f"{url_of(head)}/#rollouts")
        assert "Roll back" not in sees(browser, "#rollouts", "50 % of traffic", "Sign in as an operator")
        browser.evaluate("window.confirm = () => true")
        browser.press("#rollouts [data-account]")
        enter_token(browser, "secret")
        browser.press("[data-order$=pause]")
        sees(browser, "#rollouts", "paused by ada")
        browser.press("[data-order$=next]")
        sees(browser, "#rollouts h3", "75 % of traffic", "paused")
        wait_until(lambda: ask(head, "GET", "/v1/overview")[1]["health"]["problems"] == [], "a manual pause to be no problem")

        with frozen(cut_off):
            browser.resize(390, 900)
            browser.press("[data-order$=back]")
            warning = "unreachable, and may still use the previous traffic split: far"
            sees(browser, "#rollouts", "rolled back", "not applied everywhere", "intended: 0 %", warning)
            assert browser.evaluate("document.activeElement.dataset.key") == "web"
            browser.press("nav [href='#overview']")
            sees(browser, "#troubles", warning)
            assert fits(browser, "#targets .scroll")
            for command in (["rollout", "status", "web"], ["fleet", "status"]):
                assert main([*command, "--coordinator", url_of(head)]) == 0
                assert warning in " ".join(capsys.readouterr().out.split())
            browser.press("#components [href='#predictions']")
            assert "No failure is predicted" not in sees(browser, "#predictions", "far has not reported")
            browser.press("#predictions a")
            assert "MiB" not in sees(browser, "#agents [data-key=far]", "last reported", "no current measurements")
        browser.press("nav [href='#operations']")
        wait_until(lambda: "not applied" not in browser.text("#rollouts"), "the agent to catch up")
        browser.press("[data-order$=end]")
        assert "of traffic" not in sees(browser, "#rollouts h3", "ended", "routing follows the configuration")


@pytest.mark.slow
@pytest.mark.parametrize("store", ["memory", pytest.param("etcd", marks=pytest.mark.skipif(etcd.BINARY is None, reason=etcd.MISSING))])
def test_a_restarted_coordinator_shows_the_split_and_a_frozen_one_its_age(browser: Browser, store: str) -> None:
    with ExitStack() as stack:
        section = {"store": {"kind": "etcd", "endpoints": stack.enter_context(etcd.Etcd()).urls}} if store == "etcd" else {}
        section |= {"listen": f"{loopback_address()}:15040", "agents": {"bind": f"{loopback_address()}:7950"}}
        upstream = stack.enter_context(Upstream(response("hi")))
        with CoordinatorProcess(section) as first:
            browser.open(url_of(first))
            sees(browser, "#troubles", "no agent is reporting")
            sees(browser, "#summary [data-key=fleet]", "degraded")
            stack.enter_context(caller_of("a", first, upstream))
            sees(browser, "#summary [data-key=fleet]", "healthy")
            start_rollout(first)
            with frozen(first):
                sees(browser, "#age", "This data is", "s old")
                assert browser.text("#live") != "live"
        browser.shows("#live", "request failed")
        stack.enter_context(CoordinatorProcess(section))
        browser.shows("#live", "live")
        browser.press("nav [href='#operations']")
        sees(browser, "#rollouts", "web → web-2", "50 % of traffic", "Roll back")


@pytest.mark.slow
def test_owners_that_start_terminate_and_die(browser: Browser, tmp_path) -> None:
    (tmp_path / "token").write_text("token")
    with ExitStack() as stack:
        api = stack.enter_context(WatchApi())
        for name in ("one", "two", "three"):
            api.put("pods", name, **running_pod(name))
        api.put("pods", "new", **running_pod("new", ready=False))
        kubernetes = {"server": api.url, "token_file": str(tmp_path / "token")}
        head = stack.enter_context(CoordinatorProcess({"scaling": {"kubernetes": kubernetes}}))
        fleet = stack.enter_context(ChatFleet([head]))
        pods = {name: fleet.add(name) for name in ("one", "two", "three")}
        fleet.wait_for_owners(*pods)
        browser.open(f"{url_of(head)}/#shards")
        sees(browser, "#shards", "busiest owner: 1.", "× the mean")
        browser.resize(390, 900)
        painted = "[...document.querySelectorAll('.slots span')].map((one) => one.getBoundingClientRect().width).reduce((a, b) => a + b)"
        assert browser.evaluate(painted) > 300
        colours = browser.evaluate("[...document.querySelectorAll('.slots span')].map((one) => getComputedStyle(one).backgroundColor)")
        assert len(set(colours)) == 3

        pods["three"].kill()
        assert "up" not in sees(browser, "#shards [data-key=three]", "dead")
        browser.press("#shards summary")
        sees(browser, "#shards details", "from three to one, two")

        fleet.add("new", listens=False)
        deleted = running_pod("two")
        deleted["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z"
        api.put("pods", "two", **deleted)
        browser.press("nav [href='#agents']")
        sees(browser, "#agents [data-key=new]", "not ready")
        sees(browser, "#agents [data-key=two]", "draining")


def test_a_failed_source_costs_only_its_panel_and_the_map_fits(browser: Browser) -> None:
    edges = [{"caller": f"s{at}", "callee": f"s{at + 1}", "requests_per_s": 1, "error_ratio": 0, "latency_s": 0.1} for at in range(6)]
    insights = json.dumps({"map": edges, "incidents": [], "predictions": [], "advice": []})
    scaling = {"service": "web", "current": 1, "replicas": 1, "price_hour": None, "load": 36, "predicted_load": 36}
    policies = json.dumps([scaling | {"reasons": ["no forecast yet"], "history": []}])
    with CoordinatorProcess({}) as head:
        browser.open(f"{url_of(head)}/#map")
        browser.shows("#live", "live")
        browser.evaluate(f"""(real => window.fetch = async (path, options) => ({{
            "/v1/rollouts": () => Response.json({{ detail: "the store is down" }}, {{ status: 503 }}),
            "/v1/insights": () => Response.json({insights}),
            "/v1/scaling": () => Response.json({policies}),
        }})[path]?.() ?? real(path, options))(fetch)""")
        sees(browser, "#live", "partial data")
        sees(browser, "#map", "s6")
        assert fits(browser, ".graph")
        browser.press("nav [href='#operations']")
        sees(browser, "#rollouts", "Unavailable: the store is down")
        sees(browser, "#scaling", "prepared for 36", "no forecast yet")


def test_an_agent_explains_requests_and_shows_endpoints_as_they_are(browser: Browser) -> None:
    is_healthy = True

    def application(request: Received) -> bytes:
        if request.target == "/health":
            return response("", 200 if is_healthy else 503)
        status = {"/missing": 404, "/reports": 500}.get(request.target, 200)
        return response("hi", status, headers=[("Cache-Control", "no-store")])

    with Upstream(application) as upstream:
        route = {"name": "reports", "match": {"prefix": "/reports"}, "breaker": {"requests_min": 5, "open_for": "1h"}}
        health = {"path": "/health", "interval": "100ms", "timeout": "30s", "unhealthy": 1}
        web = {"hosts": ["web"], "endpoints": [upstream.address], "cache": {"enabled": True}, "routes": [route]}
        idle = {"hosts": ["idle"], "endpoints": [upstream.address], "health": health}
        with AgentProcess({"services": {"web": web, "idle": idle}}) as agent, RawClient(agent.egress) as client:
            browser.open(f"http://{agent.admin[0]}:{agent.admin[1]}/")
            sees(browser, "#summary", "2 of 2", "all available")
            assert (client.get("/fresh?key=hidden", "web").status, client.get("/missing", "web").status) == (200, 404)
            wait_until(lambda: client.get("/reports", "web").status == 503, "the route's breaker to open")
            is_healthy = False
            reasons = ("Cache-Control: no-store", "the upstream responded with 404", "the upstream responded with 500", "breaker of route")
            sees(browser, "#requests", "web/fresh", *reasons)
            assert "hidden" not in json.dumps(agent.get("/why/recent"))
            browser.press("#requests summary")
            sees(browser, "#requests details[open]", "admission")
            sees(browser, "#services", "route breaker open", "reports", "unhealthy")
            sees(browser, "#summary", "1 of 2", "1 unavailable, 1 open breaker")
