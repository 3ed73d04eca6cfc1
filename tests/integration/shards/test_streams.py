"""Shards on pods that serve streams: planned stops, moves, crashes, namespaces and leader changes."""

import signal
from concurrent.futures import ThreadPoolExecutor
from queue import SimpleQueue

import pytest

from agent.core.placement.slots import slot_of
from tests.harness.agent import AgentProcess
from tests.harness.coordinator.chat_pods import POISON, ChatFleet, EventStream, exchange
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
