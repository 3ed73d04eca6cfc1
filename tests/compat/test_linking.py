"""Regions that a release linked without a global group gain one in a rolling upgrade."""

import pytest

from tests.compat.builds import Agent, oldest_and_newest_release
from tests.harness.documents.regions import DocumentRegions
from tests.integration.consensus.test_linking import SALE, Regions, assert_exclusive, eventually

pytestmark = [pytest.mark.slow, oldest_and_newest_release(since="0.3.0")]


class UpgradedRegions(Regions):
    """An agent runs the release until `link` restarts it."""

    def __init__(self, release, directory, *names):
        super().__init__(directory, *names)
        self.release = release

    def start(self, name):
        if name in self.linked:
            return super().start(name)
        config = self.config(name) | {"cluster": DocumentRegions.config(self, name)["cluster"]}
        self.agents[name] = self.enter_context(Agent(self.release, config))
        return self.agents[name]


def test_linked_regions_keep_their_state(release, tmp_path):
    with UpgradedRegions(release, tmp_path, "eu", "eu-1", "eu-2", "eu-client", "us") as regions:
        old_client = regions.client("eu-client")
        eventually(lambda: old_client.kv.put("king", "Ann"))
        eventually(lambda: regions.item("eu-client", "ledger").put({"left": 1}))
        for name in ("us", "eu-2", "eu-1", "eu"):
            regions.link(["eu", "us"], name)
            assert eventually(lambda: old_client.kv.get("king")).text == "Ann"
        regions.wait_for_global_leader("eu", "eu-1", "eu-2", "us")
        assert_exclusive(regions.global_client("eu-1"), regions.global_client("us"))
        assert eventually(regions.item("eu-client", "ledger").get).value == {"left": 1}
        regions.item("eu-client", "ledger").update(SALE)
