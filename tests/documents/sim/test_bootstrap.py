"""When a new replica may start a cluster without data, on simulated time."""

import asyncio
from unittest.mock import Mock, patch

import pytest

from agent.cluster.config import ClusterDiscovery
from agent.documents.config import DocumentsConfig
from agent.documents.replication.network import Advertisement
from agent.documents.replication.replicator import Replicator
from agent.documents.storage.formats import FORMAT
from agent.features.documents.discovery import STARTING_INTERVAL_S, ReplicaDiscovery
from tests.documents.sim.services import Simulation
from tests.documents.sim.test_idle import simulate

LONG_S = 120
"""Longer than every wait of a joining replica."""
UPKEEP_S = 0.5
"""Enough for a replica to notice that it may start, and to store that."""


def replica_discovery(members, join_attempts):
    cluster = Mock(region="eu", gateway=None)
    cluster.name = "eu"
    cluster.config.discovery = ClusterDiscovery()
    cluster.peers.live = {name: Mock() for name in members}
    cluster.joiner.attempts = join_attempts
    with patch.multiple("agent.features.documents.discovery", GossipDirectory=Mock(), Network=Mock(), secured=lambda *_: ()):
        discovery = ReplicaDiscovery(DocumentsConfig(), cluster)
    discovery._directory.endpoints.return_value = {}
    discovery.network.has_settled = False
    return discovery


@pytest.mark.parametrize(
    ("members", "join_attempts", "limit_s"),
    [
        pytest.param([], 0, 1.0, id="alone"),
        pytest.param(["eu-2"], 1, 3.0, id="with another member"),
        pytest.param([], 1, 10.0, id="with silent seeds"),
    ],
)
def test_discovery_settles_within_a_round_of_its_limit(members, join_attempts, limit_s):
    async def scenario():
        discovery = replica_discovery(members, join_attempts)
        running = asyncio.create_task(discovery.run(lambda: Mock(joining=False), leads=lambda: True))
        margin_s = 1.5 * STARTING_INTERVAL_S

        await asyncio.sleep(limit_s - margin_s)
        assert not discovery.network.has_settled

        await asyncio.sleep(2 * margin_s)
        assert discovery.network.has_settled
        running.cancel()

    simulate(scenario())


async def new_replica(folder, config, *, has_settled=True, has_heard_seeds=True):
    """Returns its service and the task that runs its upkeep."""
    with patch("tests.documents.sim.services.DocumentsConfig", return_value=config):
        region = Simulation(folder, 0, "eu").regions["eu/eu"]
    region.service.network.has_settled = has_settled
    region.service.network.has_heard_seeds = has_heard_seeds
    await region.upkeep.start()
    return region.service, asyncio.create_task(region.upkeep.run())


def test_first_replica_starts_once_discovery_has_settled(tmp_path):
    async def scenario():
        service, upkeep = await new_replica(tmp_path, DocumentsConfig(), has_settled=False)
        await asyncio.sleep(LONG_S)
        assert not service.has_joined

        service.network.has_settled = True
        await asyncio.sleep(UPKEEP_S)
        assert service.has_joined
        upkeep.cancel()

    simulate(scenario())


def test_empty_replica_never_starts_while_a_seed_is_silent(tmp_path):
    async def scenario():
        service, upkeep = await new_replica(tmp_path, DocumentsConfig(), has_heard_seeds=False)
        await asyncio.sleep(LONG_S)
        assert not service.has_joined
        assert not upkeep.done()
        upkeep.cancel()

    simulate(scenario())


def test_replica_starts_once_it_has_the_expected_replicas_data(tmp_path):
    async def scenario():
        service, upkeep = await new_replica(tmp_path, DocumentsConfig(bootstrap_expect=2))
        await asyncio.sleep(LONG_S)
        assert not service.has_joined

        new_store = Advertisement(FORMAT, "b" * 12, joining=True)
        service.network.agents = {"eu/eu-2": Mock(store=new_store)}
        await asyncio.sleep(LONG_S)
        assert not service.has_joined, "the other replica may have been restored"

        with patch.object(Replicator, "has_caught_up_with", return_value=True) as has_caught_up:
            await asyncio.sleep(UPKEEP_S)
        has_caught_up.assert_called_with({new_store.replica})
        assert service.has_joined
        upkeep.cancel()

    simulate(scenario())
