"""What an idle replica does, on simulated time."""

import asyncio
from itertools import pairwise
from unittest.mock import Mock

from agent.documents.replication.replicator import HEARTBEAT_S
from agent.documents.upkeep.periodic import LONE_TICK_S
from agent.runtime.ticks import IDLE_TICK_S
from tests.documents.sim.services import Simulation
from tests.harness.simulated_loop import SimulatedLoop

SECONDS = 20


def simulate(scenario):
    with asyncio.Runner(loop_factory=SimulatedLoop) as runner:
        return runner.run(scenario)


async def idle_region(folder, *regions):
    simulation = Simulation(folder, 0, *regions)
    await simulation.start()
    await asyncio.sleep(SECONDS)  # a new store trims each of its logs once
    return simulation.regions["eu/eu"]


async def count_heartbeats(region, seconds):
    replicator = region.service.worker.engine.replicator
    replicator.tick = Mock(wraps=replicator.tick)
    await asyncio.sleep(seconds)
    return replicator.tick.call_count


def test_a_lone_replica_skips_heartbeats(tmp_path):
    async def scenario():
        return await count_heartbeats(await idle_region(tmp_path, "eu"), SECONDS)

    assert abs(simulate(scenario()) - SECONDS / LONE_TICK_S) <= 1


def test_a_replica_with_a_peer_skips_none(tmp_path):
    async def scenario():
        return await count_heartbeats(await idle_region(tmp_path, "eu", "us"), SECONDS)

    assert abs(simulate(scenario()) - SECONDS / HEARTBEAT_S) <= 1


def test_heartbeats_resume_when_a_leader_connects(tmp_path):
    async def scenario():
        region = await idle_region(tmp_path, "eu")
        region.service.network.send = Mock()
        region.service.network.connected = {"us/us"}
        await asyncio.sleep(IDLE_TICK_S)
        return await count_heartbeats(region, SECONDS)

    assert abs(simulate(scenario()) - SECONDS / HEARTBEAT_S) <= 1


def test_a_lone_replica_wakes_twice_a_second(tmp_path):
    async def scenario():
        await idle_region(tmp_path, "eu")
        loop = asyncio.get_running_loop()
        loop.call_at = Mock(wraps=loop.call_at)
        await asyncio.sleep(SECONDS)
        return sorted(call.args[0] for call in loop.call_at.call_args_list)

    timers = simulate(scenario())
    wake_ups = sum(later - earlier > 0.05 for earlier, later in pairwise(timers))
    assert wake_ups <= SECONDS / IDLE_TICK_S + 4  # some timers are set for after the end, and one is the test's
