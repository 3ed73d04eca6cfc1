"""A rollout of a sharded service, whose new version names a set of its own in its file."""

import signal
import time

import pytest

from agent.core.placement.slots import SLOTS, slot_of
from agent.fleet.coordinator.shards.controller import REROUTE_S
from tests.harness.coordinator.chat_pods import SHARDS, UNANSWERED, ChatFleet, EventStream, exchange
from tests.harness.coordinator.processes import CoordinatorProcess, ask
from tests.harness.wait import wait_until

pytestmark = pytest.mark.slow
ROOMS = [f"room-{number}" for number in range(20)]
HALF = {room: "new" if slot_of(room.encode()) >= SLOTS // 2 else "old" for room in ROOMS}
CANARY = {**SHARDS, "set": "chat-2"}
PLAN = {"to": "chat-2", "steps": [0.5, 1], "step_for": "1h", "window": "500ms", "slow": "1m"}


@pytest.fixture
def head():
    with CoordinatorProcess({"agents": {"heartbeat": "2s"}}) as process:  # no stall ends a lease
        yield process


def start_both(fleet):
    fleet.add("old")
    fleet.add("new", shards=CANARY)
    wait_until(lambda: fleet.post("tavern") == "old", "the owner to serve")
    wait_until(lambda: fleet.caller.metric("pilotfish_shards_map_version", set="chat-2"), "the new version's map")


def servers(fleet):
    return {room: fleet.post(room) for room in ROOMS}


@pytest.mark.parametrize("mode", ["affinity", "exclusive"])
def test_websockets_follow_their_keys_through_a_rollout_and_its_rollback(head, mode):
    with ChatFleet([head], {"chat-2": {"shards": CANARY}}, mode=mode) as fleet:
        start_both(fleet)
        sockets = {room: fleet.socket(room) for room in ROOMS}
        fleet.call("PUT", "/v1/rollouts/chat", PLAN)
        wait_until(lambda: servers(fleet) == HALF, "the first step")

        def reconnect(expected):
            for room in (room for room in ROOMS if HALF[room] == "new"):
                assert wait_until(lambda room=room: exchange(sockets[room]) == 1012, "the socket to close")
                sockets[room] = fleet.socket(room)
            assert {room: exchange(sockets[room]) for room in ROOMS} == expected

        reconnect(HALF)
        for websocket in sockets.values():
            websocket.send(UNANSWERED)  # so that it may still be open when the canary leaves the set
        fleet.call("POST", "/v1/rollouts/chat/back")
        wait_until(lambda: fleet.call("GET", "/v1/shards/chat-2")["owners"] == 1, "the canary to leave the set")

        def post_to_canary(shard_set):
            url = "http://{}:{}/rooms/tavern".format(*fleet.pods["new"].ingress)
            return fleet.http.post(url, headers={"X-Pilotfish-Shard": f"{shard_set};slot={slot_of(b'tavern')};generation=0"}).status_code

        wait_until(lambda: post_to_canary("chat-2") == 200, "the canary to serve its own set")
        assert post_to_canary("chat") == 421, "a caller that still has the rollout's map must not find a second owner"
        reconnect(dict.fromkeys(ROOMS, "old"))


def test_the_canary_keeps_the_services_map_until_a_paused_caller_has_it(head):
    with ChatFleet([head], {"chat-2": {"shards": CANARY}}, mode="exclusive") as fleet:
        start_both(fleet)
        fleet.call("PUT", "/v1/rollouts/chat", PLAN)
        wait_until(lambda: servers(fleet) == HALF, "the first step")
        fleet.caller.process.send_signal(signal.SIGSTOP)
        fleet.call("POST", "/v1/rollouts/chat/back")
        time.sleep(REROUTE_S + 1)  # the length of the pause
        assert fleet.call("GET", "/v1/shards/chat-2")["owners"] == 0
        fleet.caller.process.send_signal(signal.SIGCONT)
        wait_until(lambda: fleet.call("GET", "/v1/shards/chat-2")["owners"] == 1, "the canary to leave the set")
        assert servers(fleet) == dict.fromkeys(ROOMS, "old")


def test_a_step_waits_for_an_exclusive_keys_reply_and_sends_keyless_requests_by_its_share(head):
    with ChatFleet([head], {"chat-2": {"shards": CANARY}}, mode="exclusive", drain="10m") as fleet:
        start_both(fleet)
        reply = EventStream(fleet, "tavern")
        fleet.call("PUT", "/v1/rollouts/chat", {**PLAN, "steps": [0.000001, 1]})
        fleet.call("POST", "/v1/rollouts/chat/pause")
        assert fleet.call("POST", "/v1/rollouts/chat/next")["phase"] == "paused"
        fleet.wait_for_owners("old", "new")
        wait_until(lambda: fleet.caller.metric("pilotfish_shards_map_version", set="chat") == fleet.status()["version"], "the map")
        assert {fleet.http.get("/characters").text for _ in range(20)} == {"old"}

        fleet.call("POST", "/v1/rollouts/chat/next")
        slot = slot_of(b"tavern")

        def kept():
            return [(one["start"], one["end"]) for one in fleet.status()["slices"] if one["owners"] != ["new"]]

        wait_until(lambda: kept() == [(slot, slot + 1)], "all other slots to move")
        assert set(servers(fleet).values()) == {"new"}
        assert {fleet.http.get("/characters").text for _ in range(20)} == {"new"}
        fleet.pods["old"].application.end_streams()
        assert (fleet.post("tavern"), reply.last()) == ("new", "end")


def test_an_exclusive_service_is_not_rolled_out_to_replicas_without_shards(head):
    with ChatFleet([head], {"chat-2": {"endpoints": ["127.0.0.1:9"]}}, mode="exclusive") as fleet:
        fleet.add("old")
        wait_until(lambda: fleet.call("GET", "/v1/agents/caller")["sections"].get("shard_sets", {}).get("chat", {}).get("map"), "a report")
        status, refusal = ask(head, "PUT", "/v1/rollouts/chat", PLAN)
        assert status == 400
        assert "keys would have two owners" in str(refusal)
