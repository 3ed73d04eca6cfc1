"""Closing a region for good takes one command."""

import pytest

from agent.cli.main import main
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

        regions.client("us").documents.document("saves", "ann", consistency="strong").put({"level": 3}, subject="ann")
        assert documents.document("saves", "ann", consistency="strong").get().value == {"level": 3}
        for region, reason in (("eu", "a region that stays"), ("mars", "not a member")):
            assert command("retire", region) == 1
            assert reason in capsys.readouterr().err

        change("retire", "ap", {"eu", "us"})
        change("add", "ap", {"eu", "us", "ap"})
        change("remove", "ap", {"eu", "us"})
        change("retire", "us", {"eu"})
        regions.agents["ap"].stop()
        regions.agents["us"].stop()
        wait_until(lambda: awaited() == ["ap"], "only the retired region's replica to go")

        regions.start("ap")
        wait_until(lambda: regions.status("eu")["replicas"][0]["reachable"], "the other region to return")
        for level in ("bounded", "strong"):
            assert documents.document("saves", "ann", consistency=level).get().value == {"level": 3}
        assert documents.erase("ann", wait_s=30).complete
