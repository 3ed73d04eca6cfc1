"""Closing a region for good takes one command."""

import pytest

from agent.cli.main import main
from agent.roleplay.scenes.retired import COPY_EVENTS
from tests.harness.documents.regions import DocumentRegions
from tests.harness.wait import wait_until


class AutomaticRegions(DocumentRegions):
    def config(self, name):
        config = super().config(name)
        config["consensus"]["mode"] = "auto"
        return config


@pytest.mark.slow
def test_only_a_retired_region_is_no_longer_awaited(tmp_path, capsys):
    with AutomaticRegions(tmp_path, "eu", "us", "ap", strong=True, relayed=False) as regions:
        eu = regions.agents["eu"]
        documents = regions.client("eu").documents

        def command(*arguments):
            return main(["consensus", "regions", *arguments, "--admin", "{}:{}".format(*eu.admin)])

        def voters():
            return {row["region"] for row in eu.get("/consensus/regions")["regions"] if row["role"] in ("leader", "voter")}

        def change(action, region, expected):
            wait_until(lambda: command(action, region) == 0, f"{action} {region}")
            wait_until(lambda: voters() == expected, "the new members")

        def awaited():
            return [peer["region"] for peer in regions.status("eu")["replicas"]]

        def unreachable():
            return [name for name, round_trip in eu.get("/cluster/wan")["regions"].items() if round_trip is None]

        def stored_events(prefix):
            return [found.id for found in documents.scan("scene-events", prefix=prefix) if "event" in found.value]

        for name in ("eu", "us"):
            regions.client(name).scene("namesake").post("bob", name)
        regions.client("us").documents.document("saves", "ann", consistency="strong").put({"level": 3}, subject="ann")
        assert documents.document("saves", "ann", consistency="strong").get().value == {"level": 3}
        for name in ("us", "ap"):
            regions.client(name).scene(f"quest in {name}").set_turns(["ann", "bob"], turn_s=3600)
        quest = regions.client("us").scene("quest in us")
        for number in range(COPY_EVENTS + 1):
            quest.act(("ann", "bob")[number % 2], number)
        history = quest.history()
        assert documents.export("ann").complete
        quest = regions.client("eu").scene("quest in us")
        assert quest.history() == []
        for region, reason in (("eu", "a region that stays"), ("mars", "not a member")):
            assert command("retire", region) == 1
            assert reason in capsys.readouterr().err

        change("retire", "ap", {"eu", "us"})
        change("add", "ap", {"eu", "us", "ap"})
        change("remove", "ap", {"eu", "us"})
        change("remove", "us", {"eu"})
        change("retire", "us", {"eu"})
        regions.agents["ap"].stop()
        regions.agents["us"].stop()
        wait_until(lambda: awaited() == ["ap"], "only the retired region's replica to go")
        wait_until(lambda: quest.history() == history, "the retired region's scene")
        assert quest.act("bob", "onward").sequence == len(history) + 1
        assert regions.client("eu").scene("quest in ap").history() == []
        wait_until(lambda: unreachable() == ["ap"], "membership to forget only the retired region")

        regions.start("ap")
        wait_until(lambda: regions.status("eu")["replicas"][0]["reachable"], "the other region to return")
        for level in ("bounded", "strong"):
            assert documents.document("saves", "ann", consistency=level).get().value == {"level": 3}
        assert documents.erase("ann", wait_s=30).complete
        assert {event.author for event in quest.history()} == {None, "bob"}
        wait_until(lambda: main(["cluster", "keys", "list", "--admin", "{}:{}".format(*eu.admin)]) == 0, "key commands to succeed")
        regions.client("eu").scene("namesake").delete()
        assert stored_events("namesake/") == ["namesake/@us.main/0.1"]
        quest.delete()
        assert stored_events("quest in us/") == []
        assert regions.client("eu").kv.delete("scenes/quest%20in%20us/state")  # as when its lease expires
        assert quest.history() == []

        regions.start("us")
        wait_until(lambda: "us" in awaited() and "us" in eu.get("/cluster/wan")["regions"], "the retired region to return")
        change("add", "us", {"eu", "us"})
        returned = regions.client("us").scene("quest in us")
        wait_until(lambda: returned.history() == [], "the deletion to reach the original")
        assert returned.post("bob", "again").sequence == 1
        regions.agents["us"].stop()
        wait_until(lambda: unreachable() == ["us"], "the region to be missed again")
