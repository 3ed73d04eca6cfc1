"""Shards, scaling and a canary that only a Service's annotations declare."""

from itertools import product

import httpx
import pytest

from tests.fleet.integration.shards.test_canary import HALF, ROOMS, servers
from tests.harness.agent import AgentProcess
from tests.harness.command import pilotfish
from tests.harness.coordinator.annotated_chat import KEY, WEB, AnnotatedChat
from tests.harness.coordinator.chat_pods import exchange
from tests.harness.coordinator.processes import CoordinatorProcess, ask
from tests.harness.proxy.sidecars import DOMAIN
from tests.harness.wait import wait_until

pytestmark = pytest.mark.slow
SHARDED = {"shard_key": KEY, "shard_mode": "exclusive"}
CANARY = {"canary": "chat-canary", "canary_policy": "steps=50%,100% step_for=1h window=500ms slow=1m"}
ROLLOUT = "/v1/rollouts/chat.shop:80"
CACHE = {"enabled": True, "ttl_default": "1h"}
OLD = dict.fromkeys(ROOMS, "old")


@pytest.fixture
def head():
    with CoordinatorProcess({"agents": {"heartbeat": "2s"}, "scaling": {"interval": "1s"}}) as process:  # no stall ends a lease
        yield process


@pytest.fixture
def chat(head, tmp_path):
    with AnnotatedChat([head], tmp_path) as fleet:
        yield fleet


def command(head, *words):
    return pilotfish(*words, "--coordinator", f"http://{head.addresses['coordinator'][0]}")


def test_running_pods_and_callers_follow_the_annotations_and_ignore_a_mistake(head, chat):
    pods = [chat.add("a"), chat.add("b")]
    wait_until(lambda: {chat.post("tavern") for _ in range(10)} == {"a", "b"}, "any pod to serve any room")

    chat.annotate("chat", **SHARDED)
    chat.wait_for_owners("a", "b")
    owners = {room: chat.owner(room) for room in ROOMS}
    assert (chat.status()["mode"], servers(chat)) == ("exclusive", owners)
    wait_until(lambda: chat.caller.metric("pilotfish_shards_map_version", set="chat.shop"), "the caller to route by the map")
    for pod in pods:
        wait_until(lambda pod=pod: {room: chat.post_to(pod, room) for room in ROOMS} == owners, "any pod to reach the owners")
    result = command(head, "shards", "policy", "chat.shop", "mode=affinity")
    assert "the mode stays exclusive, because the annotation pilotfish.io/shard-mode on chat.shop overrides" in result.stderr

    chat.annotate("chat", shard_key="path:/rooms/{room}", shard_mode="affinity")
    assert "annotation pilotfish.io/shard-key: found 'path:/rooms/{room}'" in wait_until(chat.events, "an Event")[0]
    pods.append(chat.add("c"))
    chat.wait_for_owners("a", "b", "c")
    assert (chat.status()["mode"], servers(chat)) == ("exclusive", {room: chat.owner(room) for room in ROOMS})

    chat.annotate("chat")
    wait_until(lambda: [chat.post_to(pod, "tavern") for pod in pods] == ["a", "b", "c"], "any pod to serve any room again")


@pytest.mark.parametrize("earlier", [{}, {"shard_key": "header:Host", "shard_mode": "exclusive"}], ids=["added", "changed"])
def test_open_websockets_follow_a_new_key(chat, earlier):
    chat.annotate("chat", **earlier)
    pods = [chat.add("a"), chat.add("b")]
    if earlier:
        chat.wait_for_owners("a", "b")
    sockets = [(room, chat.socket(room, pod.ingress)) for room in ROOMS for pod in pods]
    keyless = chat.socket("", pods[0].ingress)
    assert {exchange(websocket) for _, websocket in sockets} <= {"a", "b"}

    chat.annotate("chat", **SHARDED)
    chat.wait_for_owners("a", "b")

    def have_followed():
        return all(exchange(websocket) in (chat.owner(room), 1012) for room, websocket in sockets)

    wait_until(have_followed, "the sockets at other pods to close", interval_s=0.2)
    assert 1012 in [exchange(websocket) for _, websocket in sockets]
    if earlier:  # the map stays, so the owner's own sockets do too
        assert len({exchange(websocket) for _, websocket in sockets}) == 2
    else:
        assert exchange(keyless) == "a"


def test_a_canary_gets_slices_from_its_annotation_until_that_is_removed(head, chat):
    chat.annotate("chat", **SHARDED)
    chat.add("old")
    chat.add("new", "chat-canary")
    chat.wait_for_owners("old")
    room = next(room for room in ROOMS if HALF[room] == "new")
    websocket = chat.socket(room)

    chat.annotate("chat", **SHARDED, **CANARY)
    wait_until(lambda: servers(chat) == HALF, "the first step")
    assert wait_until(lambda: (answer := exchange(websocket)) != "old" and answer, "the socket to close") == 1012
    assert {room: chat.post_to(chat.pods["old"], room) for room in ROOMS} == HALF
    assert [one["name"] for one in chat.call("GET", "/v1/shards")["sets"]] == ["chat.shop"]
    refused = command(head, "rollout", "start", "chat.shop:80", "other.shop:80")
    assert "the annotation pilotfish.io/canary on chat.shop overrides this command" in refused.stderr

    chat.call("POST", f"{ROLLOUT}/back")
    wait_until(lambda: servers(chat) == OLD, "the rollback")
    chat.annotate("chat", **SHARDED, **CANARY, scaling="max_replicas=3 apply=false kubernetes=")
    chat.call("GET", "/v1/scaling/chat.shop")  # so the coordinator has seen the annotations again
    assert chat.call("GET", ROLLOUT)["phase"] == "back"

    retried = command(head, "rollout", "start", "chat.shop:80", "chat-canary.shop:80")
    assert "overrides this command's options" in retried.stderr
    wait_until(lambda: servers(chat) == HALF, "the second attempt")
    for _ in range(2):
        chat.call("POST", f"{ROLLOUT}/next")
    wait_until(lambda: set(servers(chat).values()) == {"new"}, "the last step")

    chat.annotate("chat", **SHARDED)
    wait_until(lambda: servers(chat) == OLD, "the rooms to return")
    rollout = chat.call("GET", ROLLOUT)
    assert (rollout["phase"], rollout["is_ended"], rollout["declared_by"]) == ("done", True, "")


def test_a_scaling_annotation_overrides_commands_until_it_is_removed(head, chat):
    def limit():
        status, found = ask(head, "GET", "/v1/scaling/chat.shop")
        return found["policy"]["max_replicas"] if status == 200 else None

    chat.add("a")
    chat.call("PUT", "/v1/scaling/chat.shop", {"max_replicas": 9})
    chat.annotate("chat", scaling="min_replicas=2, max_replicas=4, metrics.in_flight=18")
    wait_until(lambda: limit() == 4, "the annotation's policy")
    policy = chat.call("GET", "/v1/scaling/chat.shop")["policy"]
    targets = {target["metric"]: target["value"] for target in policy["metrics"]}
    assert (policy["apply"], policy["kubernetes"]["name"], targets) == (True, "chat", {"in_flight": 18})

    overrides = "the annotation pilotfish.io/scaling on chat.shop overrides"
    for words in (("set", "chat.shop", "max_replicas=5"), ("remove", "chat.shop")):
        refused = command(head, "scaling", *words)
        assert (refused.returncode, overrides in refused.stderr) == (1, True)
    rival = command(head, "scaling", "set", "chat", "max_replicas=5", "kubernetes.namespace=shop", "kubernetes.name=chat")
    assert (rival.returncode, overrides in rival.stderr) == (0, True)

    chat.annotate("chat", scaling="min_replicas=5, max_replicas=4")
    assert "min_replicas: found 5, expected at most max_replicas (4)" in wait_until(chat.events, "an Event")[0]
    assert limit() == 4
    chat.annotate("chat")
    wait_until(lambda: limit() == 9, "the command's policy")


def test_a_restarted_agent_guards_its_shards_without_discovery(chat):
    chat.annotate("chat", **SHARDED)
    pod = chat.add("a")
    chat.add("b")
    chat.wait_for_owners("a", "b")
    assert pod.stop() == 0
    pod.config["discovery"] = {**pod.config["discovery"], "server": f"http://{pod.application.host}:15445"}  # nothing listens there
    restarted = AgentProcess(pod.config, environ=pod.environ)
    chat.callback(restarted.start().kill)
    chat.wait_for_owners("a", "b")
    assert {room: chat.post_to(pod, room) for room in ROOMS} == {room: chat.owner(room) for room in ROOMS}


def test_a_new_pod_guards_its_shards_without_discovery(chat):
    chat.annotate("chat", **SHARDED)
    chat.add("a")
    chat.wait_for_owners("a")
    pod = chat.add("b", reaches_discovery=False)
    wait_until(lambda: {chat.post_to(pod, room) for room in ROOMS} == {"a", "b"}, "the pod to relay the other's rooms", interval_s=0.1)
    chat.wait_for_owners("a", "b")
    assert {room: chat.post_to(pod, room) for room in ROOMS} == {room: chat.owner(room) for room in ROOMS}


def test_under_strict_mtls_both_versions_relay_for_an_admitted_caller_only(head, tmp_path):
    with AnnotatedChat([head], tmp_path, has_mtls=True) as chat:
        chat.annotate("chat", **SHARDED, **CANARY)
        pods = chat.add("old"), chat.add("new", "chat-canary")
        wait_until(lambda: servers(chat) == HALF, "the first step")
        services = {pod.name: {"hosts": [pod.name], "endpoints": ["{}:{}".format(*pod.ingress)], "identity": "/*"} for pod in pods}
        for path, status in ((WEB, 200), ("/ns/shop/sa/chat", 403)):
            with AgentProcess({"services": services, **chat.identity(f"gateway-{status}", path)}) as gateway:
                http = chat.enter_context(httpx.Client(base_url=gateway.url, timeout=60, trust_env=False))
                for pod, room in product(pods, ROOMS):
                    response = http.post(f"/rooms/{room}/seen", headers={"Host": pod.name})
                    assert response.status_code == status
                    if status == 200:
                        assert (response.json()["pod"], response.json()["X-Pilotfish-Identity"]) == (HALF[room], DOMAIN + WEB)
                        assert exchange(chat.socket(room, gateway.egress, pod.name)) == HALF[room]
        with pytest.raises(httpx.TransportError):
            chat.post_to(pods[0], "tavern")


def test_an_event_tells_that_the_pods_have_no_agent(chat):
    chat.api.put("pods", "a", spec={"containers": [{"name": "chat"}]}, status={})
    chat.annotate("chat", **SHARDED)
    assert "its pods have no agent" in wait_until(chat.events, "an Event")[0]


@pytest.mark.parametrize("application", [{"cache": CACHE}, {"routes": [{"match": {"prefix": "/rooms/"}, "cache": CACHE}]}])
def test_a_former_owner_serves_no_room_from_its_cache(chat, application):
    def get(pod, room):
        return httpx.get(f"http://{pod.application.host}:15006/rooms/{room}", timeout=60, trust_env=False)

    first = chat.add("a", application=application)
    assert all("; hit" in [get(first, room) for _ in range(2)][1].headers["cache-status"] for room in ROOMS)
    chat.annotate("chat", **SHARDED)
    second = chat.add("b", application=application)
    chat.wait_for_owners("a", "b")
    owners = {room: chat.owner(room) for room in ROOMS}
    for pod in (first, second):
        wait_until(lambda pod=pod: {room: get(pod, room).text for room in ROOMS} == owners, "the owners to answer")
        assert not any("cache-status" in get(pod, room).headers for room in ROOMS)
        assert [event["event"] for event in pod.events].count("application.cache ignored") == 1


def test_a_canary_is_judged_on_each_port_and_rolled_back_on_all(head, chat):
    def rollouts():
        return {one["service"].rpartition(":")[2]: (one["phase"], one["share"]) for one in chat.call("GET", "/v1/rollouts")}

    chat.ports = [{"port": 9090, "targetPort": 15006}, *chat.ports, {"port": 9100, "targetPort": 15006}]
    chat.annotate("chat-canary")
    chat.annotate("chat")
    chat.add("old")
    chat.add("new", "chat-canary")
    chat.annotate("chat", **CANARY)

    def versions(port):
        return {chat.http.post(f"http://chat:{port}/rooms/tavern", content="hello").text for _ in range(20)}

    wait_until(lambda: versions(9090) == versions(80) == {"old", "new"}, "both ports to move")
    assert rollouts() == {"9090": ("running", 0.5), "80": ("running", 0.5)}
    assert command(head, "rollout", "rollback", "chat.shop:80").returncode == 0
    wait_until(lambda: versions(9090) == versions(80) == {"old"}, "both ports to return")
    assert rollouts() == {"9090": ("back", 0.0), "80": ("back", 0.0)}
    assert command(head, "rollout", "start", "chat.shop:80", "chat-canary.shop:80").returncode == 0
    wait_until(lambda: versions(9090) == versions(80) == {"old", "new"}, "both ports to move again")
