"""A service is sharded by the user that `auth` has verified, and each plugin runs once for a relayed request."""

import json
from contextlib import ExitStack

import httpx
import pytest
from websockets.sync.client import connect

from agent.core.http.head import parse_request_head
from agent.proxy.plugins.changes import Decision
from agent.proxy.plugins.verdict import encode_verdict
from tests.fleet.integration.shards.test_relay import start_two
from tests.harness.agent import AgentProcess
from tests.harness.coordinator.chat_pods import ChatFleet, exchange
from tests.harness.coordinator.processes import CoordinatorProcess
from tests.harness.coordinator.signed_in import BY_USER, USERS, plugins, signed_in
from tests.harness.net.addresses import loopback_address
from tests.harness.proxy import grpc_server
from tests.harness.wait import wait_until

APPLICATION = {
    "routes": [
        {"match": {"prefix": "/v2"}, "rewrite": {"prefix": "/"}},
        {"match": {"prefix": "/limited"}, "rate_limits": [{"requests": 3, "per": "1h", "key": "header:X-User"}]},
        {"match": {"prefix": "/"}},
    ],
}


@pytest.fixture(scope="module", params=["affinity", *(pytest.param(mode, marks=pytest.mark.slow) for mode in ("slices", "exclusive"))])
def fleet(request, tmp_path_factory):
    with CoordinatorProcess({"agents": {"heartbeat": "2s"}}) as head, ChatFleet([head], mode=request.param, interval="1h") as fleet:
        start_two(fleet, shards=BY_USER, application=APPLICATION, plugins=plugins(tmp_path_factory.mktemp("plugins")))
        yield fleet


def call(fleet, pod, method, path, headers, **options):
    return fleet.http.request(method, "http://{}:{}".format(*pod.ingress) + path, headers=headers, **options)


def owner_and_other(fleet, user):
    pods = list(fleet.pods.values())
    return pods if fleet.owner(user) == "a" else pods[::-1]


def events(fleet, event):
    return sum(pod.metric("pilotfish_plugin_events_total", plugin="marks", event=event) for pod in fleet.pods.values())


def test_a_user_reaches_their_owner_and_each_hook_runs_once(fleet):
    for user in USERS:
        for pod in fleet.pods.values():
            reply = call(fleet, pod, "POST", "/v2/seen", signed_in(user), content="hello")
            seen = json.loads(reply.text.removesuffix("!"))
            assert (seen["pod"], seen["X-User"], seen["body"], reply.text[-2:]) == (fleet.owner(user), user, len("hello?"), "}!")
            assert "Authorization" not in seen and "token" not in seen.get("X-Pilotfish-Shard", "")
            assert reply.headers.get_list("x-mark") == [f"seen application {user}"]
    assert events(fleet, "request") == 2 * len(USERS)
    wait_until(lambda: events(fleet, "end_application") == 2 * len(USERS), "each request to end once")


def test_a_clients_own_user_header_chooses_no_owner(fleet):
    before = events(fleet, "request")
    for claimed in USERS:
        for pod in fleet.pods.values():
            seen = call(fleet, pod, "POST", "/seen", signed_in("ann") | {"X-User": claimed}).json()
            assert (seen["pod"], seen["X-User"]) == (fleet.owner("ann"), "ann")
    assert events(fleet, "request") - before == 2 * len(USERS)


@pytest.mark.parametrize("token", ["", "0" * 32])
def test_a_claim_to_be_relayed_skips_no_plugin_even_from_a_pods_address(fleet, token):
    owner, other = owner_and_other(fleet, "ann")
    verdict = encode_verdict(Decision(parse_request_head(b"GET / HTTP/1.1\r\nHost: chat\r\n\r\n")), b"/seen", []).decode()
    headers = {"X-User": "ann", "X-Pilotfish-Shard": f"chat;version=1;client=127.0.0.1;token={token};verdict={verdict}"}
    with httpx.Client(transport=httpx.HTTPTransport(local_address=other.application.host), trust_env=False) as client:
        assert client.post("http://{}:{}/seen".format(*owner.ingress), headers=headers).status_code == 401


def test_a_users_limit_counts_at_their_owner(fleet):
    owner, other = owner_and_other(fleet, "ann")
    assert [call(fleet, pod, "POST", "/limited", signed_in("ann")).status_code for pod in (other, other, owner, other)] == [200] * 3 + [429]


def test_a_relayed_form_is_checked_for_its_method(fleet):
    _, other = owner_and_other(fleet, "ann")
    replies = [call(fleet, other, "POST", "/v2/seen", signed_in("ann"), data={"_method": method, "a": ""}) for method in ("PUT", "DELETE")]
    assert [reply.status_code for reply in replies] == [200, 403]


def test_a_websocket_reaches_its_users_owner(fleet):
    owner, other = owner_and_other(fleet, "ann")
    with connect("ws://{}:{}/".format(*other.ingress), additional_headers=signed_in("ann"), proxy=None) as websocket:
        assert exchange(websocket) == owner.name


@pytest.mark.slow
def test_an_owner_with_other_plugins_runs_its_own(tmp_path):
    rule = {"request": {"set": {"X-User": "{header:X-Name}"}}}
    with CoordinatorProcess({}) as head, ChatFleet([head], mode="slices", interval="1h") as fleet:
        open_pod = fleet.add("a", shards=BY_USER, plugins=[{"name": "header_rules", "config": {"rules": [rule]}}])
        fleet.add("b", shards=BY_USER, plugins=plugins(tmp_path))
        fleet.wait_for_owners("a", "b")
        user = next(user for user in USERS if fleet.owner(user) == "b")
        wait_until(lambda: call(fleet, open_pod, "POST", "/", {"X-Name": user}).status_code == 401, "the owner's auth to refuse")


@pytest.mark.slow
def test_a_grpc_call_reaches_its_users_owner(tmp_path):
    _, auth = plugins(tmp_path)
    with CoordinatorProcess({}) as head, ExitStack() as stack:
        control = {"coordinators": head.addresses["agents"], "security": {"plaintext": True}}
        stubs = []
        for name in ("a", "b"):
            server = stack.enter_context(grpc_server.GrpcServer(name))
            config = {"agent": {"id": name}, "control": control, "listen": {"ingress": f"{loopback_address()}:0"}, "plugins": [auth]}
            agent = stack.enter_context(AgentProcess({**config, "application": {"endpoints": [server.address], "shards": BY_USER}}))
            stubs.append(stack.enter_context(grpc_server.channel(agent.addresses["ingress"][0])))

        def owners(user):
            metadata = [("authorization", signed_in(user)["Authorization"])]
            return tuple(grpc_server.call(stub, "Name", metadata=metadata) for stub in stubs)

        wait_until(lambda: set(map(owners, USERS)) == {(b"a", b"a"), (b"b", b"b")}, "both pods to agree on each owner")
