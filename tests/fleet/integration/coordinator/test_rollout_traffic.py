"""What a rollout sees of its traffic, and where it sends sessions and discovered Services."""

import asyncio
import json
import signal
import time
from contextlib import ExitStack, suppress
from itertools import count

import grpc
import httpx
import pytest
from aiohttp import web
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect

from agent.features.control.feature import FIRST_DOCUMENTS_S
from agent.proxy.telemetry.counters import HANG_S
from tests.harness.agent import AgentProcess
from tests.harness.coordinator.processes import CoordinatorProcess, ask
from tests.harness.kubernetes.discovery import Caller, Cluster, run_injector
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.grpc_server import GrpcServer, call, channel
from tests.harness.state.sidecar import LoopThread
from tests.harness.wait import wait_until

HALF = {"steps": [0.5, 1], "step_for": "1h"}


@pytest.fixture(scope="module")
def head():
    with CoordinatorProcess({}) as process:
        yield process


def control(head):
    return {"coordinators": [head.addresses["agents"][0]], "interval": "300ms", "security": {"plaintext": True}}


@pytest.fixture
def serve():
    """Starts a server that has MCP sessions and stored responses, and fails in the way that a path names. Returns its address."""
    thread, numbers = LoopThread(), count()

    def start(name):
        sessions = set()

        async def handle(request):
            body = await request.read()
            if request.path == "/v1/responses":
                if json.loads(body).get("previous_response_id") not in (None, *sessions):
                    return web.json_response({"error": {"code": "previous_response_not_found"}}, status=400)
                sessions.add(stored := f"resp_{next(numbers)}")
                return web.json_response({"id": stored, "object": "response", "model": name})
            if "Upgrade" in request.headers:
                return await _socket(request)
            if request.path in ("/break", "/stream"):
                return await _stream(request)
            if request.path == "/hang":
                await asyncio.Event().wait()
            session = request.headers.get("Mcp-Session-Id")
            if request.path == "/missing" or session not in (None, *sessions):
                return web.Response(status=404, text="Session not found")
            sessions.add(session := session or f"session-{next(numbers)}")
            return web.Response(text=name, headers={"Mcp-Session-Id": session})

        async def listen():
            runner = web.ServerRunner(web.Server(handle, handler_cancellation=True), shutdown_timeout=0.1)
            await runner.setup()
            await web.TCPSite(runner, "127.0.0.1", 0).start()
            stack.callback(lambda: thread.run(runner.cleanup()))
            return f"127.0.0.1:{runner.addresses[0][1]}"

        return thread.run(listen())

    with ExitStack() as stack:
        stack.callback(thread.end)
        yield start


async def _socket(request):
    websocket = web.WebSocketResponse()
    await websocket.prepare(request)
    if request.path == "/close":
        await websocket.close(code=1011)
    await websocket.receive()
    return websocket


async def _stream(request):
    stream = web.StreamResponse()
    await stream.prepare(request)
    await stream.write(b"data: word\n\n")
    if request.path == "/break":
        request.transport.close()
    await asyncio.Event().wait()


def start_at_half(head, service, to):
    wait_until(lambda: ask(head, "PUT", f"/v1/rollouts/{service}", {"to": to, **HALF})[0] == 200, "the rollout to begin")
    assert ask(head, "POST", f"/v1/rollouts/{service}/next")[1]["share"] == 0.5
    wait_until(lambda: not ask(head, "GET", f"/v1/rollouts/{service}")[1]["missing"], "the agents to have the split")


@pytest.mark.slow
def test_agents_report_real_outcomes(head, serve):
    with GrpcServer() as server, ExitStack() as stack:
        services = {"http": {"hosts": ["*"], "endpoints": [serve("a")]}, "grpc": {"hosts": ["grpc"], "endpoints": [server.address]}}
        agent = stack.enter_context(AgentProcess({"agent": {"id": "reporter"}, "control": control(head), "services": services}))

        def reported(service, **expected):
            def matches():
                report = ask(head, "GET", "/v1/agents/reporter")[1].get("sections", {}).get("services", {}).get(service, {})
                return expected.items() <= report.items()

            wait_until(matches, f"{service} to be reported with {expected}")

        stub = stack.enter_context(channel(agent.url.removeprefix("http://"), "grpc"))
        for server.failure in (None, grpc.StatusCode.INTERNAL, grpc.StatusCode.NOT_FOUND):
            call(stub, "Name")
        reported("grpc", requests=3, errors=1, rejected=1)

        http = stack.enter_context(httpx.Client(base_url=agent.url, timeout=60, trust_env=False))
        began = time.monotonic()
        with pytest.raises(httpx.RemoteProtocolError):
            http.post("/break")
        assert http.get("/missing").status_code == 404
        with RawClient(agent.egress) as impatient:
            impatient.send(b"POST /hang HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n")
            reported("http", in_flight=1, requests=2)
            time.sleep(HANG_S + time.monotonic() - began)  # a hang outlasts every earlier response
        with connect(agent.url.replace("http", "ws") + "/stay", proxy=None):
            pass
        with connect(agent.url.replace("http", "ws") + "/close", proxy=None) as websocket, suppress(ConnectionClosed):
            websocket.recv(60)
        reported("http", requests=5, errors=2, hung=1, rejected=1, abandoned=1, dropped=1)

        with http.stream("POST", "/stream") as reply:
            pieces = reply.iter_raw()
            next(pieces)

            def first_bytes():
                return sum(ask(head, "GET", "/v1/agents/reporter")[1]["sections"]["first_bytes"]["http"][1:])

            wait_until(lambda: first_bytes() == 6, "the open stream's first byte")


def test_sessions_and_hash_keys_stay_on_their_version(head, serve):
    balance = {"policy": "ring_hash", "hash_on": "header:X-User"}
    services = {"mcp": {"hosts": ["*"], "endpoints": [serve("old")], "balance": balance}, "mcp-2": {"endpoints": [serve("new")]}}
    with ExitStack() as stack:
        first, second = (
            stack.enter_context(AgentProcess({"agent": {"id": name}, "control": control(head), "services": services})) for name in "ab"
        )
        start_at_half(head, "mcp", "mcp-2")
        http = stack.enter_context(httpx.Client(timeout=60, trust_env=False))

        def post(agent, **headers):
            return http.post(agent.url, json={"jsonrpc": "2.0"}, headers={name.replace("_", "-"): value for name, value in headers.items()})

        for agent in (first, second):
            wait_until(lambda agent=agent: post(agent).text == "new", "the split")
        opened = [post(first) for _ in range(40)]
        assert {response.text for response in opened} == {"old", "new"}
        for agent in (first, second):  # the second has not seen the sessions
            assert [post(agent, Mcp_Session_Id=one.headers["Mcp-Session-Id"]).text for one in opened] == [one.text for one in opened]
        assert post(second, Mcp_Session_Id="unknown").status_code == 404
        versions = [{post(agent, X_User=str(user)).text for agent in (first, second) * 2} for user in range(20)]
        assert {len(one) for one in versions} == {1} and set.union(*versions) == {"old", "new"}

        status, refusal = ask(head, "PUT", "/v1/rollouts/mcp-2", {"to": "mcp"})
        assert status == 400 and "through the rollout of mcp" in str(refusal)


def test_a_conversation_stays_on_the_version_that_stores_its_responses(head, serve):
    model_api = {}
    services = {
        "llm": {"hosts": ["*"], "endpoints": [serve("old")], "model_api": model_api},
        "llm-2": {"endpoints": [serve("new")], "model_api": model_api},
    }
    with ExitStack() as stack:
        agents = [
            stack.enter_context(AgentProcess({"agent": {"id": name}, "control": control(head), "services": services})) for name in "cd"
        ]
        start_at_half(head, "llm", "llm-2")
        http = stack.enter_context(httpx.Client(timeout=60, trust_env=False))

        def respond(agent, **more):
            return http.post(f"{agent.url}/v1/responses", json={"model": "m", "input": "hello", **more}).raise_for_status().json()

        for agent in agents:
            wait_until(lambda agent=agent: respond(agent)["model"] == "new", "the split")
        begun = [respond(agents[0]) for _ in range(30)]
        for agent in agents:  # the second has not seen the responses
            assert [respond(agent, previous_response_id=one["id"])["model"] for one in begun] == [one["model"] for one in begun]
        with pytest.raises(httpx.HTTPStatusError, match="400"):
            respond(agents[0], previous_response_id="resp_unknown")


def test_a_new_caller_is_ready_only_once_it_has_the_split(head, serve):
    services = {"shop": {"hosts": ["*"], "endpoints": [serve("old")]}, "shop-2": {"endpoints": [serve("new")]}}
    with AgentProcess({"agent": {"id": "before"}, "control": control(head), "services": services}):
        start_at_half(head, "shop", "shop-2")
        ask(head, "POST", "/v1/rollouts/shop/next")
    late = AgentProcess({"agent": {"id": "after"}, "control": control(head), "services": services})
    head.signal(signal.SIGSTOP)
    began = time.monotonic()
    with ExitStack() as stack:
        try:
            stack.enter_context(late)
            is_ready = late.call("/readyz")[0] == 200
            assert not is_ready or time.monotonic() - began >= FIRST_DOCUMENTS_S or late.get("/status")["control"]["last_error"]
        finally:
            head.signal(signal.SIGCONT)
        wait_until(lambda: late.get("/status")["control"]["lease_s"], "its first lease")
        assert (late.call("/readyz")[0], httpx.get(late.url, trust_env=False).text) == (200, "new")


def test_a_rollout_that_could_move_no_request_is_refused(head, serve):
    services = {"static": {"hosts": ["*"], "routes": [{"respond": {"status": 200}}]}, "static-2": {"endpoints": [serve("new")]}}
    with AgentProcess({"agent": {"id": "fixed"}, "control": control(head), "services": services}):
        wait_until(lambda: "no request for static can be moved" in str(ask(head, "PUT", "/v1/rollouts/static", {"to": "static-2"})), "400")


@pytest.mark.slow
def test_a_rollout_between_discovered_services(head, tmp_path):
    def caller(name):
        agent = Caller(cluster, injector)
        agent.config |= {"agent": {"id": name}, "control": control(head)}
        return agent

    with Cluster() as cluster, run_injector(tmp_path, cluster) as injector, caller("early") as early:
        cluster.service("web", "a")
        cluster.service("web-2", "b")
        old, new = f"web.shop:{cluster.port}", f"web-2.shop:{cluster.port}"
        early.reaches("web", "a")
        wait_until(lambda: "there is no service" in str(ask(head, "PUT", f"/v1/rollouts/{old}", {"to": "wbe.shop:80"})), "the refusal")
        start_at_half(head, old, new)
        early.reaches("web", "a", "b")
        ask(head, "POST", f"/v1/rollouts/{old}/next")
        early.reaches("web", "b")
        with caller("late") as late:
            late.reaches("web", "b")
            ask(head, "POST", f"/v1/rollouts/{old}/back")
            late.reaches("web", "a")
