"""Requests that refer to state on one endpoint: MCP sessions and stored model responses."""

import json
import socket
import uuid
from contextlib import ExitStack
from functools import partial
from multiprocessing.connection import wait as readable

import httpx
import pytest

from tests.harness.agent import AgentProcess
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until

pytestmark = pytest.mark.xdist_group("sessions")


def replica():
    known = set()

    def serve(request):
        body = json.loads(request.body or "{}")
        in_path = request.target.partition("/responses/")[2].partition("/")[0]
        in_query = request.target.partition("=")[2]
        if in_path in ("compact", "input_tokens"):
            in_path = ""
        earlier = request.header("mcp-session-id") or body.get("previous_response_id") or in_path or in_query
        if earlier and earlier not in known:
            text = "previous_response_not_found" if "previous_response_id" in body else "Session not found"
            if in_path:
                text = f"Response with id '{in_path}' not found."
            return response(text, int(request.header("x-unknown-status") or 404))
        if request.header("x-invalid"):
            return response("invalid parameters", 400)
        name = f"resp_{uuid.uuid4().hex}"
        known.add(name)
        headers = [("Mcp-Session-Id", name)] if request.target == "/mcp" else []
        return response(json.dumps({"id": name, "object": "response"}), headers=headers)

    return Upstream(serve)


@pytest.fixture(scope="module")
def rig():
    """Three replicas behind two independent agents."""
    with ExitStack() as stack:
        replicas = [stack.enter_context(replica()) for _ in range(3)]
        common = {"endpoints": [one.address for one in replicas], "balance": {"policy": "round_robin"}}
        services = {"mcp": {"hosts": ["mcp"], **common}, "llm": {"hosts": ["llm"], "model_api": {"metrics_path": ""}, **common}}
        services["policy"] = {"hosts": ["policy"], **common, "balance": {"policy": "ml_optimized"}}
        locked = stack.enter_context(Upstream(response("wrong key", 401)))
        services["locked"] = {"endpoints": [locked.address]}
        services["single"] = {"endpoints": [stack.enter_context(replica()).address], "model_api": {"metrics_path": ""}}
        services["router"] = {"hosts": ["router"], "model_api": {"models": {"a": "locked", "b": "single", "m": "llm"}}}
        agents = [stack.enter_context(AgentProcess({"services": services})) for _ in range(2)]
        clients = [stack.enter_context(httpx.Client(base_url=agent.url, timeout=60)) for agent in agents]
        yield clients, lambda: sum(len(one.requests) for one in replicas)


@pytest.fixture(scope="module")
def orders():
    """Replicas whose responses each test sets. The policy makes the agent read the ids of stored responses too."""
    with ExitStack() as stack:
        replicas = [stack.enter_context(Upstream()) for _ in range(4)]
        service = {"hosts": ["*"], "endpoints": [one.address for one in replicas], "balance": {"policy": "ml_optimized"}}
        agent = stack.enter_context(AgentProcess({"services": {"orders": service}}))
        yield stack.enter_context(httpx.Client(base_url=agent.url, timeout=60)), replicas


def mcp(client, name):
    return client.post("/mcp", json={"jsonrpc": "2.0"}, headers={"Host": "mcp"} | ({"Mcp-Session-Id": name} if name else {}))


def follow_up(client, name, path="/v1/responses", host="llm"):
    return client.post(path, json={"model": "m", "input": "hi", "previous_response_id": name}, headers={"Host": host})


def read(client, name):
    return client.get(f"/v1/responses/{name}", headers={"Host": "llm"})


def sse_message(client, name, parameter="session_id"):
    body = {"params": {"text": "x" * 200_000}, "jsonrpc": "2.0"}
    return client.post("/messages/", params={parameter: name}, json=body, headers={"Host": "mcp"})


KINDS = {
    "mcp": (mcp, mcp),
    "sse": (mcp, sse_message),
    "sse in TypeScript": (mcp, partial(sse_message, parameter="sessionId")),
    "follow-up": (follow_up, follow_up),
    "compact": (follow_up, partial(follow_up, path="/v1/responses/compact")),
    "count": (follow_up, partial(follow_up, path="/v1/responses/input_tokens")),
    "compact, policy alone": (partial(follow_up, host="policy"), partial(follow_up, path="/v1/responses/compact", host="policy")),
    "read": (follow_up, read),
}


@pytest.fixture(params=["404", "400"])
def either_status(rig, request):
    """The replicas refuse an unknown id with this status."""
    clients, _ = rig
    for client in clients:
        client.headers["X-Unknown-Status"] = request.param
    yield
    for client in clients:
        client.headers.clear()


@pytest.mark.parametrize("kind", KINDS)
def test_the_owners_own_refusal_reaches_the_client(rig, either_status, kind):
    (first, second), _ = rig
    create, use = KINDS[kind]
    names = [create(first, None).json()["id"] for _ in range(3)]
    second.headers["X-Invalid"] = "1"
    replies = [use(second, name) for name in names for _ in range(2)]
    assert [(reply.status_code, reply.text) for reply in replies] == [(400, "invalid parameters")] * 6


@pytest.mark.parametrize(
    ("method", "target", "body", "refusal"),
    [
        ("POST", "/payments", {}, response("card_declined", 400)),
        ("POST", "/payments", {}, response("checkout session not found", 400)),
        ("POST", "/payments", {}, response("", 404)),
        ("POST", "/payments", None, response("", 404)),
        ("DELETE", "/payments/1", None, response("", 404)),
        ("GET", "/payments/1", None, response("", 404)),
        ("POST", "/mcp", {"jsonrpc": "2.0"}, response("the session's card was declined", 400)),
        ("POST", "/mcp", {"jsonrpc": "2.0"}, response("no such card", 404)),
        ("POST", "/messages?session_id=1", {"jsonrpc": "2.0"}, response("card_declined", 400)),
        ("POST", "/v1/responses", {"input": "pay", "previous_response_id": "resp_1"}, response("card_declined", 400)),
        ("POST", "/surveys/responses/response-1/pay", {}, response("no such card", 404)),
    ],
)
def test_an_id_does_not_repeat_a_request_that_may_have_run(orders, method, target, body, refusal):
    client, replicas = orders
    for one in replicas:
        one.handler = lambda _: refusal
        one.requests.clear()
    headers = {} if "?" in target or "responses" in target else {"Mcp-Session-Id": "1"}
    reply = client.request(method, target, json=body, headers=headers)
    assert (reply.status_code, sum(len(one.requests) for one in replicas)) == (int(refusal[9:12]), 1)


@pytest.mark.parametrize(
    "refusal",
    [
        response("", 404),
        response('{"error": {"message": "Bad Request: No valid session ID provided"}}', 400),
        response('{"error": {"message": "Bad Request: Server not initialized"}}', 400),
        response("Not Found: Invalid or expired session ID", 404),
        response("Could not find session", 404),
    ],
)
def test_a_message_moves_past_servers_that_do_not_know_its_session(orders, refusal):
    client, replicas = orders
    for owner in replicas:
        for one in replicas:
            one.handler = lambda _: refusal
        owner.handler = lambda _: response()
        assert client.post("/mcp", json={"jsonrpc": "2.0"}, headers={"Mcp-Session-Id": uuid.uuid4().hex}).status_code == 200


@pytest.mark.parametrize("is_remembered", [True, False], ids=["known owner", "unknown owner"])
def test_an_unreachable_owner_is_not_reported_as_an_unknown_id(is_remembered):
    with ExitStack() as stack:
        replicas = [stack.enter_context(replica()) for _ in range(3)]
        common = {"endpoints": [one.address for one in replicas], "balance": {"policy": "round_robin"}}
        services = {"mcp": {"hosts": ["mcp"], **common}, "llm": {"hosts": ["llm"], "model_api": {"metrics_path": ""}, **common}}
        agent = stack.enter_context(AgentProcess({"services": services}))
        client = stack.enter_context(httpx.Client(base_url=agent.url, timeout=60))
        creator = client if is_remembered else stack.enter_context(httpx.Client(base_url=f"http://{replicas[0].address}"))
        names = {}
        for create in (mcp, follow_up):
            before = len(replicas[0].requests)
            while len(replicas[0].requests) == before:
                names[create] = create(creator, None).json()["id"]
        replicas[0].close()
        wait_until(lambda: mcp(client, names[mcp]).status_code != 502, "the agent to see its connections close")
        wait_until(lambda: follow_up(client, names[follow_up]).status_code != 502, "the same for the other service")
        replies = [
            mcp(client, names[mcp]),
            sse_message(client, names[mcp]),
            follow_up(client, names[follow_up]),
            read(client, names[follow_up]),
        ]
        assert [(reply.status_code, reply.headers.get("X-Pilotfish-Reason")) for reply in replies] == [(503, "UF")] * 4


def test_another_api_with_a_session_parameter_is_not_resent(rig):
    (client, _), requests = rig
    before = requests()
    reply = client.post("/messages?session_id=1", json={"text": "hi"}, headers={"Host": "mcp"})
    assert (reply.status_code, requests()) == (404, before + 1)


@pytest.mark.parametrize(("rest", "status"), [(b'rpc":"2.0"}', 202), (b'api":"2.0"}', 404)], ids=["JSON-RPC", "other"])
@pytest.mark.slow
def test_a_refusal_that_precedes_the_request_body_waits_for_it(rest, status):
    """The first endpoint responds to the head alone, as MCP's Python server does."""
    with socket.create_server(("127.0.0.1", 0)) as hasty, Upstream(response("", 202)) as owner:
        hasty.settimeout(60)
        routing = {"endpoints": [f"127.0.0.1:{hasty.getsockname()[1]}", owner.address], "balance": {"policy": "round_robin"}}
        with AgentProcess({"services": {"mcp": {"hosts": ["*"], **routing}}}) as agent:

            def body():
                yield b'{"json'
                wait_until(lambda: owner_was_first() or readable([hasty], 0), "an endpoint to be chosen")
                if not owner_was_first():
                    connection, _ = hasty.accept()
                    with connection:
                        connection.sendall(response("Could not find session", 404))
                        while connection.recv(65_536):
                            pass  # until the agent has read the response
                yield rest

            def owner_was_first():
                (cluster,) = agent.get("/clusters")
                return any(endpoint["in_flight"] for endpoint in cluster["endpoints"] if endpoint["address"] == owner.address)

            statuses = [httpx.post(f"{agent.url}/messages?session_id={n}", content=body(), timeout=60).status_code for n in range(2)]
            assert sorted(statuses) == [202, status]


@pytest.mark.parametrize("kind", KINDS)
def test_every_agent_finds_the_owner_and_remembers_it(rig, either_status, kind):
    (first, second), requests = rig
    create, use = KINDS[kind]
    names = [create(first, None).json()["id"] for _ in range(4)]
    assert [use(second, name).status_code for name in reversed(names)] == [200] * 4
    if kind.startswith("sse"):  # the id came in an event stream, which agents do not read
        assert [use(first, name).status_code for name in names] == [200] * 4
    before = requests()
    assert [use(client, name).status_code for name in names for client in (first, second)] == [200] * 8
    assert requests() == before + 8


def test_an_unknown_id_is_refused_after_one_request_to_each_endpoint(rig):
    (client, _), requests = rig
    before = requests()
    assert (mcp(client, "expired").status_code, requests()) == (404, before + 3)


@pytest.mark.parametrize("model", ["b", "m"])
@pytest.mark.parametrize(("method", "suffix"), [("GET", ""), ("DELETE", ""), ("POST", "/cancel"), ("GET", "/input_items")])
def test_a_stored_response_is_found_behind_a_router(rig, model, method, suffix):
    clients, _ = rig
    name = clients[0].post("/v1/responses", json={"model": model, "input": "hi"}, headers={"Host": "router"}).json()["id"]
    statuses = [client.request(method, f"/v1/responses/{name}{suffix}", headers={"Host": "router"}).status_code for client in clients]
    assert statuses == [200, 200]


@pytest.mark.parametrize("model", ["b", "m"])
def test_counting_without_a_model_finds_the_previous_response_behind_a_router(rig, model):
    clients, _ = rig
    headers = {"Host": "router"}
    name = clients[0].post("/v1/responses", json={"model": model, "input": "hi"}, headers=headers).json()["id"]
    replies = [client.post("/v1/responses/input_tokens", json={"previous_response_id": name}, headers=headers) for client in clients]
    assert [reply.status_code for reply in replies] == [200, 200]


def test_a_response_that_no_service_behind_a_router_has_gets_404(rig):
    (client, _), _ = rig
    assert client.get("/v1/responses/resp_gone", headers={"Host": "router"}).status_code == 404
