"""Key-by-key slot moves in a cluster that is partly upgraded to Redis 8.4 or later."""

import pytest

from agent.cache.redis.manager.rebalance import Rebalance
from agent.cache.redis.manager.repairer import Repairer
from agent.cache.redis.manager.throttle import RateLimits
from tests.harness.redis.load import keys_in
from tests.harness.redis.manager import manager, moves, nothing_is_left_open, run
from tests.harness.redis.program import binary, newest, version
from tests.harness.redis.servers import RedisCluster
from tests.harness.wait import wait_until

SLOT = 7
TARGET, REPLICA = 1, 3


class ManagerDied(Exception):
    pass


@pytest.mark.slow
@pytest.mark.parametrize(("upgraded", "manager_dies"), [([REPLICA], False), ([REPLICA, TARGET], False), ([REPLICA, TARGET], True)])
def test_a_target_failover_loses_no_key(upgraded, manager_dies):
    if not newest() or version(binary()) >= (8, 4):
        pytest.skip("needs one redis-server before 8.4 and one since")
    with RedisCluster(primaries=2, cluster_node_timeout=60_000) as cluster:
        for index in upgraded:
            cluster.nodes[index].program = newest()
            cluster.nodes[index].restart()
        cluster.wait_ok()
        source, target, _, replica = cluster.nodes
        keys = keys_in([SLOT], 5)
        source.cli_many([("SET", key, key) for key in keys])

        async def fail_over_once(*nodes):
            if target.process.poll() is None:
                wait_until(lambda: "db0" in replica.info("keyspace"), "the first key to be replicated")
                target.kill()
                replica.cli("CLUSTER", "FAILOVER", "TAKEOVER")
                wait_until(lambda: replica.host in {row[2][0] for row in source.cli("CLUSTER", "SLOTS")}, "the source to see the failover")
                if manager_dies:
                    raise ManagerDied

        async def work():
            fleet, mover = manager(cluster, RateLimits(batch_max=1))
            await fleet.refresh()
            mover.pause = fail_over_once
            rebalance = Rebalance(fleet, mover).run(moves([SLOT], cluster.id_of(source), cluster.id_of(target)))
            if manager_dies:
                with pytest.raises(ManagerDied):
                    await rebalance
                await Repairer(manager(cluster)[1]).run()
            else:
                await rebalance
            await nothing_is_left_open(fleet)

        run(work)
        assert cluster.primary_of(SLOT).cli_many([("GET", key) for key in keys]) == keys
        assert cluster.primary_of(SLOT) is replica
