"""Callers that know nothing of shards reach a key's owner through any pod."""

import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from urllib.parse import quote

import httpx
import pytest

from tests.harness.agent import AgentProcess
from tests.harness.coordinator.chat_pods import ChatFleet, EventStream, exchange
from tests.harness.coordinator.processes import CoordinatorProcess, ask
from tests.harness.net.addresses import loopback_address
from tests.harness.net.certificate_authority import Authority
from tests.harness.proxy.grpc_server import GrpcServer, call, channel, drain
from tests.harness.proxy.sidecars import DOMAIN, identity
from tests.harness.wait import wait_until

ROOMS = [f"room-{number}" for number in range(20)]
CHAT, WEB = "/ns/shop/sa/chat", "/ns/front/sa/web"


@pytest.fixture
def head():
    with CoordinatorProcess({"agents": {"heartbeat": "2s"}}) as process:  # no stall ends a lease
        yield process


def post(fleet, pod, path, **options):
    return fleet.http.post("http://{}:{}".format(*pod.ingress) + path, **options)


def start_two(fleet, **sections):
    """Return a pod that owns the tavern, and one that does not."""
    pods = fleet.add("a", **sections), fleet.add("b", **sections)
    fleet.wait_for_owners("a", "b")
    version = fleet.status()["version"]
    for pod in pods:
        wait_until(lambda pod=pod: pod.metric("pilotfish_shards_map_version", set="chat") >= version, "the pod to have the map")
    return pods if fleet.owner("tavern") == "a" else pods[::-1]


@pytest.mark.parametrize("mode", ["affinity", pytest.param("exclusive", marks=pytest.mark.slow)])
def test_any_pod_passes_posts_streams_and_websockets_to_the_owner(head, mode):
    with ChatFleet([head], mode=mode, interval="1h") as fleet:
        owner, other = start_two(fleet)
        for room in ROOMS:
            assert {post(fleet, pod, f"/rooms/{room}").text for pod in (owner, other)} == {fleet.owner(room)}
        assert post(fleet, other, "/rooms/tavern/seen", content=bytes(900_000)).json()["body"] == 900_000
        assert exchange(fleet.socket("tavern", other.ingress)) == owner.name
        reply = EventStream(fleet, "tavern", pod=other)
        owner.application.end_streams()
        assert (reply.last(), reply.events[0]) == ("end", owner.name)
        assert post(fleet, other, "/no-room").text == other.name


@pytest.mark.parametrize("headers", [{}, {"X-Forwarded-For": "203.0.113.7", "X-Forwarded-Proto": "https"}], ids=["direct", "gateway"])
def test_the_application_sees_the_request_that_the_owner_would_have_got(head, headers):
    with ChatFleet([head], mode="slices", interval="1h") as fleet:
        owner, other = start_two(fleet)
        seen = [post(fleet, pod, "/rooms/tavern/seen", headers={"X-Request-Id": "1", **headers}).json() for pod in (owner, other)]
        assert seen[0] == seen[1] and seen[0]["pod"] == owner.name


def test_a_client_cannot_name_another_client(head):
    with ChatFleet([head], mode="slices", interval="1h") as fleet:
        owner, _ = start_two(fleet)
        forged = {"X-Pilotfish-Shard": "chat;version=1;client=10.9.9.9"}
        assert post(fleet, owner, "/rooms/tavern/seen", headers=forged).json()["X-Forwarded-For"] == "127.0.0.1"


def test_the_owner_authorizes_the_caller_and_not_the_pod_that_relays(head, tmp_path):
    authority = Authority()
    rules = {"rules": [{"callers": [WEB]}, {"callers": ["anonymous"], "paths": ["/rooms/tavern/*"]}]}
    own = identity(authority, tmp_path / "chat", CHAT, mode="permissive", authorization=rules)
    with ChatFleet([head], mode="slices", interval="1h") as fleet:
        owner, other = start_two(fleet, identity=own)
        services = {
            pod.name: {"hosts": [pod.name], "endpoints": ["{}:{}".format(*pod.ingress)], "identity": CHAT} for pod in (owner, other)
        }
        forged = {"X-Pilotfish-Identity": DOMAIN + CHAT}
        with AgentProcess({"identity": identity(authority, tmp_path / "web", WEB), "services": services}) as web:
            for pod in (other, other, owner):  # the second request reuses the connection between the pods
                seen = fleet.http.post(f"{web.url}/rooms/tavern/seen", headers={"Host": pod.name, **forged}).json()
                assert (seen["pod"], seen["X-Pilotfish-Identity"]) == (owner.name, DOMAIN + WEB)
                assert "X-Pilotfish-Identity" not in post(fleet, pod, "/rooms/tavern/seen", headers=forged).json()
        claim = {"X-Pilotfish-Shard": f"chat;version=1;client=127.0.0.1;caller={DOMAIN}{WEB}"}
        transport = httpx.HTTPTransport(local_address=other.application.host)  # a listed host, but without mTLS
        with httpx.Client(transport=transport, base_url="http://{}:{}".format(*owner.ingress), headers=claim) as client:
            assert "X-Pilotfish-Identity" not in client.post("/rooms/tavern/seen").json()
            assert client.post("/rooms/tavern").status_code == 403


def test_a_limit_counts_a_relayed_request_once(head):
    with ChatFleet([head], mode="slices", interval="1h") as fleet:
        owner, other = start_two(fleet, application={"rate_limits": [{"requests": 3, "per": "1h"}]})
        statuses = [post(fleet, pod, "/rooms/tavern").status_code for pod in (other, other, owner, other)]
        assert statuses == [200, 200, 200, 429]
        assert post(fleet, other, "/no-room").status_code == 200


def test_every_spelling_of_a_key_has_one_owner(head):
    shards = {"set": "chat", "key": ["header:X-Room", "cookie:room", "query:room", "path:/rooms/{key}"]}
    with ChatFleet([head], mode="slices", interval="1h") as fleet:
        pod, _ = start_two(fleet, shards=shards)
        for room in [f"zoë {number}@example.com" for number in range(12)]:
            owners = {
                post(fleet, pod, f"/rooms/{quote(room, safe='')}").text,
                post(fleet, pod, f"/rooms/{quote(room, safe='@')}").text,
                post(fleet, pod, "/", params={"room": room}).text,
                post(fleet, pod, "/", headers={"X-Room": room.encode()}).text,
                post(fleet, pod, "/", headers={"X-Room": room.encode("latin-1")}).text,
                post(fleet, pod, "/", headers={"Cookie": f"room={quote(room)}"}).text,
            }
            assert owners == {fleet.owner(quote(room))}


@pytest.mark.slow
def test_a_pod_that_stops_fails_nothing_that_it_relays(head):
    with ChatFleet([head], mode="exclusive", interval="1h") as fleet, ThreadPoolExecutor(1) as executor:
        owner, other = start_two(fleet)
        websocket, reply = fleet.socket("tavern", other.ingress), EventStream(fleet, "tavern", pod=other)
        other.pre_stop()
        assert {post(fleet, other, f"/rooms/{room}").status_code for room in ROOMS} == {200}
        fleet.wait_for_owners(owner.name)
        assert {post(fleet, other, f"/rooms/{room}").text for room in ROOMS} == {owner.name}
        other.signal(signal.SIGTERM)
        closed = executor.submit(lambda: list(websocket))
        wait_until(closed.done, "the socket to close")
        assert websocket.close_code == 1012
        owner.application.end_streams()
        assert reply.last() == "end"


@pytest.mark.slow
def test_grpc_calls_and_streams_reach_the_owner(head):
    wait_until(lambda: ask(head, "PUT", "/v1/shards/calls/policy", {"mode": "exclusive", "interval": "1h"})[0] == 200, "the policy")
    control = {"coordinators": head.addresses["agents"], "security": {"plaintext": True}}
    with ExitStack() as stack:
        stubs = []
        for name in ("a", "b"):
            server = stack.enter_context(GrpcServer(name))
            application = {"endpoints": [server.address], "shards": {"set": "calls", "key": ["header:room"]}}
            config = {"agent": {"id": name}, "control": control, "listen": {"ingress": f"{loopback_address()}:0"}}
            agent = stack.enter_context(AgentProcess({**config, "application": application}))
            stubs.append(stack.enter_context(channel(agent.addresses["ingress"][0])))

        def owners():
            return {tuple(call(stub, "Name", metadata=[("room", room)]) for stub in stubs) for room in ROOMS}

        wait_until(lambda: owners() == {(b"a", b"a"), (b"b", b"b")}, "both pods to agree on each owner")
        for stub in stubs:
            responses = stub.stream_stream("/t.Test/Chat")(iter([b"one", b"two"]), metadata=[("room", "tavern")], timeout=60)
            assert drain(responses) == ([b"ONE", b"TWO"], "OK")


def test_a_relayed_request_counts_once_as_inbound(head):
    def counted(pod):
        results = [pod.metric("pilotfish_inbound_requests_total", caller="anonymous", result=result) for result in ("ok", "failed")]
        return *results, pod.metric("pilotfish_requests_failed_total", service="application", reason="5xx")

    with ChatFleet([head], mode="slices", interval="1h") as fleet:
        owner, other = start_two(fleet)
        assert post(fleet, other, "/rooms/tavern").text == owner.name
        wait_until(lambda: other.metric("pilotfish_request_duration_seconds_count", service="shard_owners"), "the relay to end")
        assert (counted(owner), counted(other)) == ((1, 0, 0), (0, 0, 0))
        assert other.metric("pilotfish_inbound_open", caller="anonymous") == 0
        head.kill()  # the map stays as it is
        owner.kill()
        assert post(fleet, other, "/rooms/tavern").status_code in (502, 503)
        wait_until(lambda: counted(other) == (0, 1, 1), "the relayer to count its own failure")
        assert other.metric("pilotfish_request_duration_seconds_count", service="application") == 1
