"""Slot manager components for a test cluster, and checks on their results."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence

from msgspec import structs

from agent.cache.redis.cluster.plan import Move
from agent.cache.redis.cluster.repair import repairs, slots_to_count
from agent.cache.redis.manager.fleet import Fleet
from agent.cache.redis.manager.manager_lock import client_name
from agent.cache.redis.manager.mover import Mover
from agent.cache.redis.manager.node import ConnectionOptions
from agent.cache.redis.manager.throttle import RateLimits, Throttle
from tests.harness.redis.servers import NODE_TIMEOUT_MS, RedisCluster

FLEETS: list[Fleet] = []


def run(work: Callable[[], Awaitable[None]]) -> None:
    """Run, then close all connections: the next test would mistake one for another manager."""

    async def closing() -> None:
        try:
            async with asyncio.timeout(240):
                await work()
        finally:
            while FLEETS:
                await FLEETS.pop().close()

    asyncio.run(closing())


def manager(cluster: RedisCluster, pace: RateLimits | None = None, big_key_bytes: int = 0) -> tuple[Fleet, Mover]:
    fleet = Fleet([node.address for node in cluster.nodes if node.process.poll() is None], ConnectionOptions(name=client_name()))
    FLEETS.append(fleet)
    unhurried = structs.replace(pace or RateLimits(), latency_ms=1000)  # a busy machine is no reason to wait
    throttle = Throttle(unhurried, time.monotonic, asyncio.sleep)
    return fleet, Mover(fleet, throttle, NODE_TIMEOUT_MS / 1000, big_key_bytes)


def slots_of(fleet: Fleet, source: int, count: int) -> tuple[list[int], str, str]:
    """Some of a primary's slots, that primary, and the next primary."""
    serving = sorted((member.id for member in fleet.topology.serving()), key=lambda id_: fleet.topology.slots_of(id_)[0])
    owner, other = serving[source], serving[(source + 1) % len(serving)]
    return fleet.topology.slots_of(owner)[10 : 10 + count], owner, other


def moves(slots: Sequence[int], source: str, target: str) -> list[Move]:
    return [Move(slot, source, target, 0.0, 0, 0, 0.0) for slot in slots]


async def nothing_is_left_open(fleet: Fleet) -> None:
    topology = await fleet.refresh()
    assert not topology.open()
    assert repairs(topology, await fleet.counts(slots_to_count(topology))) == []


async def taken_over(fleet: Fleet, dead: str) -> None:
    """Wait until the node is marked failed and another owns its slots."""
    while True:
        topology = await fleet.refresh()
        if topology.members[dead].failed and dead not in topology.owners:
            return
        await asyncio.sleep(0.05)
