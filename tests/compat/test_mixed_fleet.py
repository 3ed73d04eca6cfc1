"""Releases beside the working tree, where this one authenticates or refuses more. Run by `make compat`."""

import pytest

from pilotfish import Sidecar
from tests.compat.builds import CURRENT, KEY, Agent, each_release, group_configs, oldest_and_newest_release
from tests.harness.coordinator.processes import with_ports
from tests.harness.documents.live import LiveClient
from tests.harness.wait import wait_until
from tests.integration.network.test_identities import Pair

pytestmark = pytest.mark.slow


@oldest_and_newest_release("0.2.0")
def test_a_gateway_with_an_identity_links_to_the_release_by_key(release, tmp_path):
    with Pair(tmp_path) as pair, Agent(release, pair.config("us", identity="", keys=[KEY])):
        pair.wait_for_link(pair.start("eu", keys=[KEY]), "")


@each_release("0.2.0", before="0.3.0")
def test_voters_still_join_a_coordinators_group_that_the_release_created(release, tmp_path):
    head, game = group_configs(tmp_path, 2)
    for config in (head, game):
        config["consensus"] |= {"bootstrap": [config["agent"]["id"]], "voters": 1}
    head["coordinator"] = with_ports({"agents": {"bind": head["cluster"]["bind"].replace("7946", "7950")}})
    with Agent(release, head) as old:
        group = wait_until(lambda: old.get("/consensus")["group_id"], "the coordinators' group")
    with Agent(CURRENT, head) as upgraded:
        wait_until(lambda: upgraded.get("/consensus")["role"] == "leader", "the upgraded coordinator")
        with Agent(CURRENT, game) as voter:
            wait_until(lambda: voter.get("/consensus")["group_id"] == group and voter.call("/readyz")[0] == 200, "a ready member")
            wait_until(lambda: voter.event("consensus_group_shared"), "the warning")


@each_release("0.3.0", before="0.4.0")
def test_a_scene_is_followed_although_its_owner_cannot_push(release, tmp_path):
    owner, client = group_configs(tmp_path, 2)
    owner["consensus"] |= {"bootstrap": [owner["agent"]["id"]], "voters": 1}
    owner["documents"] = {"data": str(tmp_path / "documents")}
    client["consensus"] = {"bind": client["consensus"]["bind"], "role": "client"}
    client["documents"] = {"role": "client"}
    with Agent(release, owner) as old, Agent(CURRENT, client) as new, Sidecar(old.api, timeout_s=60) as writer, LiveClient(new.api) as live:
        scene, path = writer.scene("duel"), "scenes/duel/events?limit=10"
        scene.post("narrator", 1)
        for sequence in range(2, 5):
            live.send(1, path, sequence - 1)
            live.send(2, "scenes/empty/events?limit=10", 0, wait="500ms")
            live.page(2)  # by now, the first watch is waiting
            scene.post("narrator", sequence)
            assert [event["data"] for event in live.page(1)["events"]] == [sequence]
