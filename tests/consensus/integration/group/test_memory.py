"""Large values do not accumulate in the log or the watch history."""

import httpx
import pytest

from tests.harness.consensus.group import TIMING, Client, Group
from tests.harness.consensus.regions import GlobalClient, RegionGroups
from tests.harness.wait import wait_until

pytestmark = pytest.mark.xdist_group("consensus")

MIB = 1 << 20
SMALL = {"history_size": "1MiB", "snapshots": {"size": "1MiB"}, "timing": {**TIMING, "replace_after": "10m"}}
VALUE = "v" * 65_536


@pytest.mark.parametrize(("mode", "names"), [("ordered", "abc"), pytest.param("byzantine", "abcd", marks=pytest.mark.slow)])
@pytest.mark.slow
def test_replicas_trim_by_size_and_a_lagging_one_catches_up(mode, names):
    with Group(*names, consensus={**SMALL, "mode": mode, "voters": len(names)}) as group:
        group.wait_for_mode(mode)
        leader = group.leader()
        lagging = next(name for name in names if name != leader)
        group.agents[lagging].kill()
        client = Client(group, leader)
        wait_until(lambda: [client.put("k", VALUE) for _ in range(16)] and group.status(leader)["snapshot_index"] > 100, "snapshots")
        group.start(lagging)

        def trimmed_alike():
            client.put("k", VALUE)
            group.wait_for_applied(group.status(leader)["applied"])
            sizes = {agent.metric("pilotfish_state_history_bytes") for agent in group.agents.values()}
            return len(sizes) == 1 and MIB / 2 < sizes.pop() <= MIB

        wait_until(trimmed_alike, "equal histories within the limit")


def test_history_limit_set_by_an_operator_stays():
    with Group("a", consensus={**SMALL, "voters": 1}) as group:
        agent, client = group.agents[group.leader()], Client(group, "a")
        agent.post("/consensus/limits", {"history_bytes": 3 * MIB})
        assert {client.put("k", VALUE) for _ in range(64)} == {200}
        client.put("expires?ttl=200ms", "v")
        wait_until(lambda: client.get("expires") is None, "the leader's periodic tasks")
        assert agent.get("/consensus/limits")["history_bytes"] == 3 * MIB


@pytest.mark.slow
def test_global_history_follows_the_setting():
    with RegionGroups({"eu": ("a",)}, consensus=SMALL) as regions:
        regions.leading()
        client = GlobalClient(regions, "a")
        for _ in range(32):
            wait_until(lambda: client.put("k", VALUE) == 200, "a global write")
        url = f"http://{regions.agents['a'].addresses['api'][0]}/v1/watch?scope=global&key=k&after=1"

        def compacted():
            client.put("k", "v")
            with httpx.stream("GET", url, timeout=60, trust_env=False) as response:
                return "compacted" in next(line for line in response.iter_lines() if "compacted" in line or "put" in line)

        wait_until(compacted, "the oldest events to be dropped")
