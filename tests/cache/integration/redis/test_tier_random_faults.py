"""Random overlapping Redis faults cause no wrong reply, and the tier recovers afterwards."""

import asyncio
import os
from collections.abc import Callable
from random import Random

import pytest
import uvloop

from agent.cache.redis.config import TierConfig
from agent.cache.redis.interfaces import REASONS
from tests.harness.net.slow_link import SlowLink
from tests.harness.redis.servers import RedisServer
from tests.harness.redis.tier_load import Load
from tests.harness.redis.tiers import started

pytestmark = pytest.mark.xdist_group("redis trouble")

TROUBLES = 25
SEEDS = [int(seed) for seed in os.environ.get("TIER_SEEDS", "1,2").split(",")]


def troubles(server: RedisServer, link: SlowLink, random: Random) -> list[Callable[[], object]]:
    def slow() -> None:
        link.latency_s = random.choice([0.001, 0.04, 0.2])

    return [
        slow,
        link.stall,
        link.cut,
        link.refuse,
        link.accept,
        link.flow,
        server.pause,
        server.resume,
        lambda: server.process.send_signal(18) or server.fill(),
        lambda: server.process.send_signal(18) or server.empty_out(),
        lambda: server.process.send_signal(18) or server.cli("REPLICAOF", "127.0.0.1", 1),
        lambda: server.process.send_signal(18) or server.cli("REPLICAOF", "NO", "ONE"),
        lambda: server.process.send_signal(18) or server.cli("CLIENT", "KILL", "TYPE", "normal"),
        lambda: server.process.send_signal(18) or server.cli("SCRIPT", "FLUSH"),
        lambda: server.process.send_signal(18) or server.lag(100),
    ]


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_random_faults_cause_no_wrong_reply_and_tier_recovers(seed: int) -> None:
    random = Random(seed)

    async def scenario() -> None:
        with RedisServer() as server, SlowLink((server.host, server.port)) as link:
            tier = await started(TierConfig(nodes=(link.address,), timeout=0.05, connect_timeout=0.1))
            async with Load(tier) as load:
                ways = troubles(server, link, random)
                for _ in range(TROUBLES):
                    await asyncio.to_thread(random.choice(ways))
                    await asyncio.sleep(random.choice([0, 0.02, 0.15]))
                for end in (server.resume, link.accept, link.flow, server.empty_out, lambda: server.cli("REPLICAOF", "NO", "ONE")):
                    await asyncio.to_thread(end)
                link.latency_s = 0.0
                await load.until(lambda: tier.available and tier.writable, "the tier to be back")
                await load.until_more()
                assert not load.wrong
                assert {reason for _, reason in load.errors} <= set(REASONS) - {"protocol", "closed", "busy", "moved"}
            assert tier.client.in_flight == 0 and link.open_count <= 2 + 1  # plus one that is closing
            await tier.close()
            assert len(asyncio.all_tasks()) == 1

    uvloop.run(scenario())
