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


@pytest.mark.parametrize("kubernetes_namespace", ["", "prod"])
def test_claims_keep_one_winner_through_an_upgrade(release, monkeypatch, kubernetes_namespace):
    monkeypatch.setenv("POD_NAMESPACE", kubernetes_namespace)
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


@pytest.mark.parametrize("coherence", ["invalidate", "linearizable"])
def test_an_old_version_can_be_replaced_in_kubernetes(release, monkeypatch, coherence):
    monkeypatch.setenv("POD_NAMESPACE", "prod")
    fleet = MixedFleet("old")
    fleet.build = release
    fleet.more["objects"] = {"default": {"coherence": coherence}}

    def decided(name, headers=None):
        return wait_until(lambda: (reply := fleet.put(name, "rows/k", headers)).status_code != 503 and reply, "a decision")

    with fleet:
        condition = {"If-Match": decided("old").headers["etag"]}
        fleet.build = CURRENT
        for name in "ab":
            fleet.start(name)
        fleet.wait_for("old", "a", "b")
        fleet.wait_for_voters("old", "a", "b", by="a")
        assert fleet.agents["old"].stop() == 0
        fleet.wait_for("a", "b")
        wait_until(lambda: fleet.client.get(fleet.url("b", "rows/k")).text == "old", "the older agent's value")
        assert [decided(name, condition).status_code for name in "ab"] == [200, 412]
        decided("b")
        wait_until(lambda: fleet.client.get(fleet.url("a", "rows/k")).text == "b", "the moved object")
