"""Measures how quickly a tier with default settings stops calling a failing Redis, the cost to callers, and its recovery time.

Eight callers issue sequential calls and time them. With Redis Cluster and Sentinel, Redis's own failure detection (1 s and 0.5 s here)
dominates the failover time.
"""

import asyncio
from collections.abc import Awaitable, Callable

import uvloop

from agent.cache.redis.cluster.slots import key_slot
from agent.cache.redis.config import TierConfig
from agent.cache.redis.tier import RedisTier
from tests.harness.net.slow_link import SlowLink
from tests.harness.redis.servers import GROUP, NODE_TIMEOUT_MS, RedisCluster, RedisSentinel, RedisServer
from tests.harness.redis.tier_load import Load

ROUNDS = 5
Row = tuple[float, int, float]
"""(ms until the breaker opened, calls that waited and then failed, recovery ms). Recovery counts from the end of the fault, or from its
start if there is a failover.
"""


async def _watch(load: Load, begin: Callable[[], object], opened: Callable[[], bool], end: Callable[[], object] | None) -> Row:
    loop = asyncio.get_running_loop()
    waited = sum(count for (_, reason), count in load.errors.items() if reason != "open")
    began = loop.time()
    begin()
    open_s = await load.until(opened, "the breaker to open")
    waited = sum(count for (_, reason), count in load.errors.items() if reason != "open") - waited
    if end is not None:
        began = loop.time()
        end()
    await load.until(lambda: not opened(), "the tier to be back")
    await load.until_more(1)
    return 1e3 * open_s, waited, 1e3 * (loop.time() - began)


async def _on_one(name: str) -> Row:
    with RedisServer() as server, SlowLink((server.host, server.port)) as link:
        tier = RedisTier("l2", TierConfig(nodes=(link.address,)))
        tier.start()
        begin, end = {
            "slow (200 ms)": (lambda: setattr(link, "latency_s", 0.1), lambda: setattr(link, "latency_s", 0.0)),
            "stopped": (server.pause, server.resume),
            "half-open": (link.stall, link.flow),
            "gone": (link.refuse, link.accept),
            "full": (server.fill, server.empty_out),
        }[name]
        async with Load(tier) as load:
            row = await _watch(load, begin, lambda: not tier.writable, end)
        await tier.close()
        return row


async def _on_sentinels(name: str) -> Row:
    with RedisSentinel() as servers:
        servers.detect_failures_quickly()
        tier = RedisTier("l2", TierConfig(nodes=tuple(servers.addresses), mode="sentinel", master=GROUP))
        tier.start()
        async with Load(tier, lossy=True) as load:
            row = await _watch(load, servers.primary.kill, lambda: not tier.available, None)
        await tier.close()
        return row


async def _on_cluster(name: str) -> Row:
    with RedisCluster(cluster_node_timeout=NODE_TIMEOUT_MS) as servers:
        tier = RedisTier("l2", TierConfig(nodes=tuple(servers.addresses), mode="cluster"))
        tier.start()
        async with Load(tier, lossy=True) as load:
            key = tier.names.record(*load.keys[0][0])
            killed = servers.primary_of(key_slot(key))

            def refused() -> bool:
                node = tier.client.node_pool.of(key)
                return node is None or node.reads.why is not None

            row = await _watch(load, killed.kill, refused, None)
        await tier.close()
        return row


WAYS: dict[str, Callable[[str], Awaitable[Row]]] = {
    **dict.fromkeys(("slow (200 ms)", "stopped", "half-open", "gone", "full"), _on_one),
    "Sentinels' primary killed": _on_sentinels,
    "cluster's primary killed": _on_cluster,
}


def main() -> int:
    """Measure and print."""
    print("| trouble | breaker open after, ms | calls that waited in vain | back after, ms |\n|---|---|---|---|")
    for name, way in WAYS.items():
        rows = [uvloop.run(_run(way, name)) for _ in range(ROUNDS)]
        columns = [sorted(column) for column in zip(*rows, strict=True)]
        shown = [f"{column[len(column) // 2]:.0f} (up to {column[-1]:.0f})" for column in columns]
        print(f"| {name} | {' | '.join(shown)} |", flush=True)
    return 0


async def _run(way: Callable[[str], Awaitable[Row]], name: str) -> Row:
    return await way(name)
