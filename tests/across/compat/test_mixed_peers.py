"""Agents that share objects without Redis are upgraded one by one. Run by `make compat`."""

import pytest

from tests.across.compat.builds import CURRENT, Agent
from tests.harness.cluster.mesh import clustered
from tests.harness.objects.peer_fleet import PeerFleet
from tests.harness.wait import wait_until

pytestmark = pytest.mark.slow


class MixedFleet(PeerFleet):
    build = CURRENT

    def start_with(self, name, own):
        config = clustered(name, self.hosts[name], self.seeds, **own, **self.more, cluster=self.each(name))
        self.agents[name] = Agent(self.build, config)
        return self.agents[name].start()


def test_claims_keep_one_winner_through_an_upgrade(release):
    before, during = ([f"rows/{prefix}-{number}" for number in range(20)] for prefix in ("before", "during"))
    fleet = MixedFleet("old")
    fleet.build = release
    with fleet:
        assert fleet.claim("old", before) == {200}
        fleet.build = CURRENT
        for name in "ab":
            fleet.start(name)
        fleet.wait_for("old", "a", "b")
        fleet.wait_for_voters("old", "a", "b", by="a")
        assert fleet.decided("a", before) == {412}
        assert fleet.decided("a", during) == {200}
        assert fleet.decided("b", during) == {412}
        assert fleet.claim("old", during) == {503}
        wait_until(lambda: all(fleet.client.get(fleet.url("old", target)).text == "a" for target in during), "the older agent's reads")
        assert fleet.agents["old"].stop() == 0
        assert fleet.decided("b", before + during) == {412}
