"""``python -m tests.consensus.chaos.tiers --seeds 1-8``: a tier under load on a real Redis Cluster with random faults.

No reply may belong to another key. Afterwards the tier must recover by itself and fail no call. About ten seconds per seed.
"""

import argparse
import asyncio
from random import Random

import uvloop
from redis.exceptions import RedisError

from tests.harness.redis.servers import NODE_TIMEOUT_MS, SLOTS, RedisCluster, RedisServer
from tests.harness.redis.tier_load import Load
from tests.harness.redis.tiers import settings, started

STEPS = 10
OUTAGE_S_MAX = 3.0


async def happen(what: str, cluster: RedisCluster, random: Random) -> str:
    """Inject a fault and describe it and its target."""
    primaries = [node for node in cluster.nodes if node.cli("ROLE")[0] == "master"]
    node: RedisServer = random.choice(primaries)
    if what == "kill":
        node.kill()
        await asyncio.sleep(random.random() * OUTAGE_S_MAX)
        node.restart()
    elif what == "pause":
        node.pause()
        await asyncio.sleep(random.random() * OUTAGE_S_MAX)
        node.resume()
    elif what == "lag":
        node.lag(500)
    elif what == "fill":
        node.fill()
        await asyncio.sleep(0.3)
        node.empty_out()
    elif what == "cut":
        node.cli("CLIENT", "KILL", "TYPE", "normal")
    elif what == "move":
        slot = random.randrange(SLOTS)
        others = [one for one in primaries if one is not await asyncio.to_thread(cluster.primary_of, slot)]
        if others:
            await asyncio.to_thread(cluster.move, slot, random.choice(others), 1, 0.02)
    elif what == "fail over":
        for replica in (await asyncio.to_thread(cluster.replicas_of, node))[:1]:
            replica.cli("CLUSTER", "FAILOVER")
    return f"{what} {node.address}"


async def run(seed: int) -> None:
    """Raises AssertionError if an invariant is violated."""
    random = Random(seed)
    coverage = random.choice(["yes", "no"])
    with RedisCluster(cluster_node_timeout=NODE_TIMEOUT_MS, cluster_require_full_coverage=coverage) as cluster:
        tier = await started(settings(cluster, timeout=0.1, connect_timeout=0.3))
        async with Load(tier, lossy=True) as load:
            for _ in range(STEPS):
                try:
                    print(seed, await happen(random.choice(["kill", "pause", "lag", "move", "fail over", "fill", "cut"]), cluster, random))
                except RedisError as error:
                    print(seed, f"the cluster refused: {error}")
                await asyncio.sleep(random.random())
                await asyncio.to_thread(cluster.wait_ok)
            serving = tier.client.node_pool.serving
            await load.until(lambda: all(node.reads.why is node.writes.why is None for node in serving), "all nodes to be well")
            await load.until_more(100)
            before = sum(load.errors.values())
            await load.until_more(200)
            assert sum(load.errors.values()) == before, "calls fail though all is well"
            assert not load.wrong, load.wrong[:5]
            print(seed, f"held: {sum(load.good.values())} good calls, {dict(load.errors)}")
        await tier.close()
        assert len(asyncio.all_tasks()) == 1


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", default="1-8", help="from-to (1-8)")
    first, _, last = parser.parse_args().seeds.partition("-")
    for seed in range(int(first), int(last or first) + 1):
        uvloop.run(run(seed))


if __name__ == "__main__":
    main()
