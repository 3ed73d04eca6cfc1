"""Shards on pods that serve streams: planned stops, moves, crashes, namespaces and leader changes."""

import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from queue import SimpleQueue

import httpx
import pytest

from agent.core.placement.slots import slot_of
from tests.harness.agent import AgentProcess
from tests.harness.coordinator.chat_pods import POISON, SHARDS, ChatFleet, EventStream, exchange
from tests.harness.coordinator.processes import CoordinatorProcess, Coordinators, ask
from tests.harness.proxy.grpc_server import GrpcServer, call, channel, drain
from tests.harness.wait import wait_until

pytestmark = pytest.mark.slow
ROOMS = [f"room-{number}" for number in range(20)]


@pytest.fixture
def head():
    with CoordinatorProcess({"agents": {"heartbeat": "2s"}}) as process:  # no stall ends a lease
        yield process


@pytest.mark.parametrize("mode", ["affinity", "slices"])
def test_pre_stop_moves_keys_and_websockets_but_cuts_no_reply(head, mode):
    with ChatFleet([head], mode=mode) as fleet:
        old = fleet.add("old")
        fleet.wait_for_owners("old")
        wait_until(lambda: fleet.post("tavern") == "old", "the owner to serve")
        websocket, reply = fleet.socket("tavern"), EventStream(fleet, "tavern")
        assert exchange(websocket) == "old"
        old.pre_stop()
        fleet.add("new")
        fleet.wait_for_owners("new")
        assert wait_until(lambda: (answer := exchange(websocket)) != "old" and answer, "the socket to close") == 1012
        wait_until(lambda: fleet.post("tavern") == "new", "the caller to have the map")
        assert exchange(fleet.socket("tavern")) == "new"
        old.application.end_streams()
        assert reply.last() == "end"


def test_a_stream_holds_up_only_its_own_exclusive_key(head):
    with ChatFleet([head], mode="exclusive", drain="10m") as fleet:
        old = fleet.add("old")
        fleet.wait_for_owners("old")
        reply = EventStream(fleet, "tavern")
        old.pre_stop()
        fleet.add("new")

        def moving():
            return [(one["start"], one["end"]) for one in fleet.status()["slices"] if one["owners"] != ["new"]]

        wait_until(lambda: moving() == [(slot_of(b"tavern"), slot_of(b"tavern") + 1)], "all other slots to move")
        assert {fleet.post(room) for room in ROOMS} == {"new"}
        old.application.end_streams()
        assert (fleet.post("tavern"), reply.last()) == ("new", "end")


def test_by_default_an_exclusive_move_waits_for_a_long_reply_but_not_for_a_subscription(head):
    with ChatFleet([head], mode="exclusive") as fleet:
        old = fleet.add("old")
        fleet.wait_for_owners("old")
        reply, subscription = EventStream(fleet, "tavern"), EventStream(fleet, "inn", "GET")
        old.pre_stop()
        fleet.add("new")
        assert subscription.last() == "RemoteProtocolError"
        assert fleet.post("inn") == "new"
        old.application.end_streams()
        assert reply.last() == "end"


@pytest.mark.parametrize("is_moving", [True, False], ids=["moving", "dead"])
def test_a_request_that_cannot_wait_for_an_owner_is_told_when_to_retry(head, is_moving):
    with ChatFleet([head], mode="exclusive", hold="200ms", drain="200ms") as fleet:
        old = fleet.add("old")
        wait_until(lambda: fleet.post("tavern") == "old", "the owner to serve")
        if is_moving:
            new = fleet.add("new")
            fleet.wait_for_owners("old", "new")
            owner = fleet.pods[fleet.owner("tavern")]
            owner.signal(signal.SIGSTOP)  # so that it cannot release the key
            fleet.call("POST", "/v1/shards/chat/move", {"key": "tavern", "to": (new if owner is old else old).name})
        else:
            old.application.exit()

        def refusal():
            with suppress(httpx.TimeoutException):
                response = fleet.http.post("/rooms/tavern", timeout=2)
                return response.status_code == 503 and response

        assert wait_until(refusal, "a refusal").headers["Retry-After"] == "1"


def test_a_caller_does_not_wait_for_the_map_of_an_absent_canary(head):
    with ChatFleet([head], {"chat-2": {"shards": {**SHARDS, "set": "chat-2"}}}) as fleet:
        fleet.add("old")
        wait_until(lambda: fleet.post("tavern") == "old", "the owner to serve")
        wait_until(lambda: fleet.caller.get("/status")["control"]["lease_s"] > 0, "a lease")
        assert fleet.caller.call("/readyz")[0] == 200


def test_a_websocket_that_follows_its_key_is_neither_a_failure_nor_load(head):
    with ChatFleet([head], mode="slices") as fleet:
        old = fleet.add("old")
        wait_until(lambda: fleet.post("tavern") == "old", "the owner to serve")

        def section(agent, name):
            return fleet.call("GET", f"/v1/agents/{agent}")["sections"][name]

        def is_reported():
            fleet.socket("inn").close()
            return section("old", "replica")["upgrades_per_s"] and section("caller", "services")["chat"]["tunnels_per_s"]

        wait_until(is_reported, "both agents to report WebSockets", interval_s=0.2)
        websocket = fleet.socket("tavern")
        old.pre_stop()
        fleet.add("new")
        wait_until(lambda: exchange(websocket) == 1012, "the socket to close")
        wait_until(lambda: fleet.post("tavern") == "new", "the next owner")
        wait_until(lambda: section("new", "services")["application"]["requests"], "reports from after the move")
        for agent, service in (("caller", "chat"), ("old", "application")):
            wait_until(lambda agent=agent, service=service: section(agent, "services")[service]["in_flight"] == 0, "the socket to end")
            assert section(agent, "services")[service]["dropped"] == 0


def test_a_starting_pod_gets_no_shards_and_a_dead_application_loses_no_post(head):
    with ChatFleet([head], mode="slices", hold="60s") as fleet:
        first = fleet.add("first")
        fleet.wait_for_owners("first")
        second = fleet.add("second", listens=False)
        wait_until(lambda: len(fleet.status()["members"]) == 2, "both to report")
        assert fleet.status()["owners"] == 1
        first.application.exit()
        fleet.thread.loop.call_soon_threadsafe(fleet.thread.loop.run_in_executor, None, second.application.listen)
        assert {fleet.post(room) for room in ROOMS} == {"second"}


def test_only_the_key_that_crashes_its_owners_is_quarantined(head):
    with ChatFleet([head], mode="slices", hold="1s", quarantine_crashes=2) as fleet:
        pods = [fleet.add(name) for name in ("a", "b", "c")]
        fleet.wait_for_owners("a", "b", "c")
        for _ in range(2):
            fleet.post(POISON)
            wait_until(lambda: fleet.status()["pinned"] or not fleet.pods[fleet.owner(POISON)].application.has_crashed, "a decision")
        wait_until(lambda: fleet.post(POISON) == 503 and fleet.status()["pinned"], "the quarantine")
        [survivor] = [pod.name for pod in pods if not pod.application.has_crashed]
        assert fleet.status()["pinned"] == 1
        wait_until(lambda: {fleet.post(room) for room in ROOMS} == {survivor}, "the other rooms to be served")


def test_failed_health_checks_quarantine_nothing(head):
    with ChatFleet([head], mode="slices", quarantine_crashes=2) as fleet:
        pods = [fleet.add(name) for name in ("a", "b", "c")]
        fleet.wait_for_owners("a", "b", "c")
        pods[0].application.is_healthy = False
        fleet.wait_for_owners("b", "c")
        pods[1].application.is_healthy = False
        fleet.wait_for_owners("c")
        assert fleet.status()["pinned"] == 0


def test_a_pod_in_another_namespace_joins_only_when_admitted(head):
    with ChatFleet([head], mode="slices") as fleet:
        fleet.add("production")
        fleet.wait_for_owners("production")
        fleet.add("staging", namespace="test")
        [warning] = wait_until(lambda: fleet.status()["warnings"], "the warning")
        assert "no shards for 1 agent in test" in warning and fleet.status()["owners"] == 1
        fleet.call("PUT", "/v1/shards/chat/policy", {"mode": "slices", "namespaces": ["shop", "test"]})
        fleet.wait_for_owners("production", "staging")
        assert fleet.status()["warnings"] == ["the set spans the namespaces shop, test"]


def test_a_new_leader_cuts_no_stream():
    with Coordinators("a", "b", "c") as heads, ChatFleet(list(heads.agents.values()), mode="exclusive") as fleet:
        pod = fleet.add("only")
        fleet.wait_for_owners("only")
        wait_until(lambda: fleet.post("tavern") == "only", "the owner to serve")
        websocket, reply = fleet.socket("tavern"), EventStream(fleet, "inn")
        leader = heads.leader_name()
        heads.agents[leader].kill()
        wait_until(lambda: pod.get("/status")["control"]["coordinator"] != leader and exchange(websocket) == "only", "the next leader")
        assert fleet.post("tavern") == exchange(websocket) == "only"
        pod.application.end_streams()
        assert reply.last() == "end"


def test_nothing_passes_without_a_lease():
    with CoordinatorProcess({}) as head, ChatFleet([head], mode="exclusive") as fleet:
        pod = fleet.add("only")
        fleet.wait_for_owners("only")
        wait_until(lambda: fleet.post("tavern") == "only", "the owner to serve")
        websocket, reply = fleet.socket("tavern"), EventStream(fleet, "inn")
        head.signal(signal.SIGSTOP)
        try:
            # The agent cuts this request in the same tick in which it suspends the streams.
            with fleet.http.stream("POST", "/rooms/cellar/hang") as unanswered:
                assert unanswered.status_code == 503
            websocket.send("late")
            with pytest.raises(TimeoutError):
                websocket.recv(0.5)
            assert pod.application.received == []
        finally:
            head.signal(signal.SIGCONT)
        assert websocket.recv(60) == "only"
        pod.application.end_streams()
        assert reply.last() == "end"


def test_a_grpc_stream_is_suspended_in_both_directions():
    with CoordinatorProcess({}) as head, GrpcServer() as server:
        wait_until(lambda: ask(head, "PUT", "/v1/shards/calls/policy", {"mode": "exclusive"})[0] == 200, "the policy")
        control = {"coordinators": head.addresses["agents"], "security": {"plaintext": True}}
        application = {"endpoints": [server.address], "shards": {"set": "calls", "key": ["client"]}}
        config = {"control": control, "listen": {"ingress": "127.0.0.1:0"}, "application": application}
        with AgentProcess(config) as owner, channel(owner.addresses["ingress"][0]) as stub, ThreadPoolExecutor(1) as executor:
            wait_until(lambda: call(stub, "Name") == b"server", "the owner to serve")
            requests = SimpleQueue()
            responses = stub.stream_stream("/t.Test/Chat")(iter(requests.get, None), timeout=60)
            requests.put(b"early")
            assert next(responses) == b"EARLY"
            unanswered = stub.unary_stream("/t.Test/Hang")(b"", timeout=60)
            head.signal(signal.SIGSTOP)
            try:
                assert drain(unanswered) == ([], "UNAVAILABLE")
                requests.put(b"late")
                requests.put(None)
                rest = executor.submit(drain, responses)
                with pytest.raises(TimeoutError):
                    rest.result(0.5)
            finally:
                head.signal(signal.SIGCONT)
            assert rest.result(60) == ([b"LATE"], "OK")
