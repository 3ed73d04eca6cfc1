"""Modes and splits across the restart of a coordinator that has the memory store."""

import pytest

from tests.fleet.integration.shards.test_canary import CANARY, HALF, PLAN, ROOMS, servers, start_both
from tests.harness.command import pilotfish
from tests.harness.coordinator.chat_pods import SHARDS, ChatFleet
from tests.harness.coordinator.processes import VolatileCoordinator, ask
from tests.harness.wait import wait_until

pytestmark = pytest.mark.slow


def modes_planned(head):
    records = ask(head, "GET", "/v1/audit")[1]["records"]
    return [record["after"]["mode"] for record in records if record["action"] == "shards.policy"]


def test_a_mode_survives_and_can_still_be_weakened_on_purpose():
    with VolatileCoordinator({}) as head, ChatFleet(head.agents.values(), mode="exclusive", hold="50s") as fleet:
        fleet.add("old")
        wait_until(lambda: fleet.post("tavern") == "old", "the owner to serve")
        head.restart()
        fleet.wait_for_owners("old")
        assert (fleet.status()["mode"], fleet.status()["policy"]["hold"], modes_planned(head.agents["only"])) == (
            "exclusive",
            50,
            ["exclusive"],
        )

        fleet.call("PUT", "/v1/shards/chat/policy", {"mode": "affinity"})
        for name in ("old", "caller"):
            sections = lambda name=name: fleet.call("GET", f"/v1/agents/{name}")["sections"]  # noqa: E731
            wait_until(lambda sections=sections: sections()["shard_sets"]["chat"]["map"]["mode"] == "affinity", "the weaker map")
        head.restart()
        fleet.wait_for_owners("old")
        assert fleet.status()["mode"] == "affinity"


def test_a_servers_file_declares_the_mode_and_a_command_says_so():
    with VolatileCoordinator({}) as head, ChatFleet(head.agents.values()) as fleet:
        fleet.add("old", shards={**SHARDS, "mode": "exclusive"})
        fleet.wait_for_owners("old")
        address = f"http://{head.agents['only'].addresses['coordinator'][0]}"
        result = pilotfish("shards", "policy", "chat", "mode=slices", "hold=7s", "--coordinator", address)
        assert result.returncode == 0
        assert "the mode stays exclusive, because application.shards.mode overrides this command" in result.stderr
        assert (fleet.status()["mode"], fleet.status()["policy"]["hold"]) == ("exclusive", 7)


def test_a_split_is_recovered_and_can_be_rolled_back():
    with (
        VolatileCoordinator({}) as head,
        ChatFleet(head.agents.values(), {"chat-2": {"shards": CANARY}}, mode="exclusive", hold="50s") as fleet,
    ):
        start_both(fleet)
        fleet.call("PUT", "/v1/rollouts/chat", PLAN)
        wait_until(lambda: servers(fleet) == HALF, "the first step")
        head.restart()
        rollout = fleet.call("GET", "/v1/rollouts/chat")
        assert (rollout["phase"], rollout["share"], rollout["plan"]["steps"]) == ("running", 0.5, [0.5, 1])
        fleet.wait_for_owners("old", "new")
        assert servers(fleet) == HALF
        fleet.call("POST", "/v1/rollouts/chat/back")
        wait_until(lambda: servers(fleet) == dict.fromkeys(ROOMS, "old"), "the rollback")
