"""What idle agents send to Redis does not depend on how many namespaces and services they cache, and purges still arrive."""

import asyncio
import time
from contextlib import ExitStack

import pytest

from agent.cache.objects.core.guards import Guards
from agent.cache.redis.interfaces import LOG_END, Continuity, Purge
from agent.cache.redis.tier import RedisTier
from agent.cache.redis.tracking import Tracker
from tests.harness.objects.agents import ObjectAgent
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.redis.servers import RedisCluster, RedisServer
from tests.harness.redis.tiers import STAMP, settings
from tests.harness.shared_cache.agents import with_tiers
from tests.harness.wait import until, wait_until

NAMESPACES = [f"space-{number}" for number in range(20)]
SERVICES = 10
COMMANDS_PER_S_MAX = 20
"""For two agents, counting the commands inside scripts."""
WINDOW_S = 2.0
TTL_MS = 60_000


def commands(servers):
    rows = [row for server in servers for row in server.info("commandstats").items() if row[0] != "cmdstat_info"]
    return sum(int(stats.split(",")[0].removeprefix("calls=")) for _, stats in rows)


def commands_per_s(server):
    before, began = commands([server]), time.monotonic()
    wait_until(lambda: time.monotonic() - began >= WINDOW_S, "the end of the measurement", interval_s=0.2)
    return (commands([server]) - before) / (time.monotonic() - began)


@pytest.mark.parametrize("namespaces", [NAMESPACES, []], ids=["objects and pages", "only pages"])
def test_two_idle_agents_send_few_commands(namespaces):
    with ExitStack() as stack:
        redis = stack.enter_context(RedisServer())
        upstream = stack.enter_context(Upstream(lambda request: response("")))
        service = {"endpoints": [upstream.address], "cache": {"enabled": True, "tiers": True}}
        config = {
            "services": {f"web-{number}": {"hosts": [f"web-{number}.test"], **service} for number in range(SERVICES)},
            "tiers": {"l2": {"nodes": [redis.address], "timeout": "5s"}},
            **({"api": {"listen": "127.0.0.1:0"}, "objects": {}} if namespaces else {}),
        }
        writer, reader = (with_tiers(stack.enter_context(ObjectAgent(config))) for _ in range(2))
        for namespace in namespaces:
            writer.put(f"{namespace}/k?tags=t", b"v")
            assert reader.read(f"{namespace}/k")[1] == b"v"
        wait_until(lambda: int(redis.info("stats")["tracking_total_keys"]) >= SERVICES + len(namespaces), "every log to be followed")
        wait_until(lambda: commands_per_s(redis) <= COMMANDS_PER_S_MAX, "the agents to be idle")
        for namespace in namespaces:
            assert reader.read(f"{namespace}/k") == ("l1", b"v")
            writer.ask("DELETE", f"/v1/objects/{namespace}?tag=t")
        wait_until(lambda: not any(reader.read(f"{namespace}/k")[1] for namespace in namespaces), "the purges")


class Follower:
    """Reads every namespace's log at once, as an agent does at each beat."""

    def __init__(self, servers):
        self.tier, self.writer = (RedisTier("l2", settings(servers, timeout=10)) for _ in range(2))
        self.positions = dict.fromkeys(NAMESPACES, LOG_END)

    async def __aenter__(self):
        self.tier.client.track(Tracker(Guards(3600), 3600, lambda names: None))
        for tier in (self.tier, self.writer):
            tier.start()
            await until(lambda pool=tier.client.node_pool: pool.serving and all(node.connections for node in pool.serving))
        for _ in range(3):  # until the scripts are loaded and the ledgers exist
            await self.poll()
        return self

    async def __aexit__(self, *_):
        await self.tier.close()
        await self.writer.close()

    async def poll(self):
        """Return the pages that report something."""
        read = await asyncio.gather(*(self.tier.read_purges(*each) for each in self.positions.items()))
        pages = dict(zip(NAMESPACES, read, strict=True))
        self.positions = {name: page.position for name, page in pages.items()}
        return {name: page for name, page in pages.items() if page.purges or page.continuity is not Continuity.COMPLETE}

    async def expect_purge(self, namespace, tag):
        await self.writer.append_purges(namespace, [Purge(tag, STAMP)], TTL_MS)
        assert {name: page.purges for name, page in (await self.poll()).items()} == {namespace: [Purge(tag, STAMP)]}


@pytest.mark.parametrize("options", [{}, {"rename_command": 'CLIENT ""'}], ids=["tracking", "no tracking"])
def test_the_next_read_shows_a_purge_and_the_loss_of_a_log(options):
    async def scenario(redis):
        async with Follower(redis) as follower:
            for namespace in NAMESPACES:
                await follower.expect_purge(namespace, "t")
            redis.cli("DEL", "pf:p:{space-7}")
            assert {name: page.continuity for name, page in (await follower.poll()).items()} == {"space-7": Continuity.LOST}
            redis.cli("FLUSHALL")
            assert len(await follower.poll()) == len(NAMESPACES) - 1

    with RedisServer(**options) as redis:
        asyncio.run(scenario(redis))


def test_a_cluster_gets_fewer_commands_than_logs_and_a_moved_log_is_followed():
    async def scenario(cluster):
        async with Follower(cluster) as follower:
            assert await follower.poll() == {}
            counts = []
            for _ in range(20):  # probes may fall into any one poll
                before = commands(cluster.nodes)
                assert await follower.poll() == {}
                counts.append(commands(cluster.nodes) - before)
            assert min(counts) < len(NAMESPACES)
            slot = cluster.slot("pf:p:{space-7}")
            cluster.move(slot, next(node for node in cluster.nodes if node is not cluster.primary_of(slot)))
            await follower.expect_purge("space-7", "t")

    with RedisCluster(replicas=0) as cluster:
        asyncio.run(scenario(cluster))
