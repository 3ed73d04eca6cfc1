"""Validation of `consensus.hierarchy`."""

from typing import Any

import pytest

from agent.cluster.config import ClusterConfig, ClusterPeers, ClusterWan
from agent.consensus.config import ConsensusConfig
from agent.consensus.hierarchy.config import HierarchyConfig, HierarchyTiming
from agent.consensus.validate import problems

CLUSTER = ClusterConfig(plaintext=True, wan=ClusterWan())


def found(region: str = "eu", group: str = "main", **hierarchy: Any) -> str:
    config = ConsensusConfig(memory=True, group=group, hierarchy=HierarchyConfig(**hierarchy))
    return "\n".join(f"{path}: {text}" for path, text in problems(config, CLUSTER, "a", region))


def test_valid_settings_are_accepted() -> None:
    assert found(regions=("ap", "eu", "us")) == ""
    assert found() == ""  # it joins an existing group
    assert found(bind="10.0.0.1:0") == ""


@pytest.mark.parametrize(
    ("said", "told"),
    [
        ({"region": "EU west"}, "hierarchy: needs agent.region in its names: found 'EU west', expected lower-case letters"),
        ({"regions": ("eu", "U.S.")}, "hierarchy.regions[1]: found 'U.S.', expected lower-case letters, digits and hyphens"),
        ({"regions": ("eu", "eu")}, "hierarchy.regions: found a region twice"),
        ({"regions": tuple(f"r{number}" for number in range(8))}, "hierarchy.regions: found 8, expected at most 7"),
        ({"region": "eu-central-1", "group": "a-group-with-a-long-name"}, "a-group-with-a-long-name-eu-central-1, would have more than 32"),
        ({"bind": "0.0.0.0:7948"}, "hierarchy.bind: found 0.0.0.0:7948, which is consensus.bind's"),
        ({"bind": "0.0.0.0:7947"}, "which is cluster.wan.bind's"),
        ({"bind": "0.0.0.0:7946"}, "which is cluster.bind's"),
        ({"timing": HierarchyTiming(election=0.5)}, "hierarchy.timing.election: found 0.5 s, expected at least 5 heartbeats (1.25 s)"),
        ({"timing": HierarchyTiming(heartbeat=0.0)}, "hierarchy.timing: found a heartbeat of 0 s"),
    ],
)
def test_invalid_settings_report_the_expected_value(said: dict[str, Any], told: str) -> None:
    assert told in found(**said)


@pytest.mark.parametrize("peers", [ClusterPeers(), ClusterPeers(bind="10.0.0.5:7949")])
def test_the_peer_cache_port_is_refused(peers):
    cluster = ClusterConfig(plaintext=True, wan=ClusterWan(), peers=peers)
    config = ConsensusConfig(memory=True, hierarchy=HierarchyConfig())
    message = "found 0.0.0.0:7949, which is cluster.peers.bind's; give one of them another port"
    assert problems(config, cluster, "a", "eu") == [("hierarchy.bind", message)]
