"""A tier under load during Cluster failovers, slot migrations and Sentinel failovers."""

import asyncio
import contextlib
from collections.abc import Iterator

import pytest
import uvloop
from redis.exceptions import ResponseError

from agent.cache.redis.cluster.slots import key_slot
from agent.cache.redis.interfaces import Leased, Stored, TierError
from agent.cache.redis.node_pool import parse_slots
from tests.harness.redis.servers import RedisCluster, RedisSentinel
from tests.harness.redis.tier_load import Load
from tests.harness.redis.tiers import new_key, record, settings, started, version
from tests.harness.wait import until

pytestmark = pytest.mark.xdist_group("redis failover")

TIMEOUT_S = 0.1
PATIENT_S = 5.0
LONG_MS = 60_000


@pytest.fixture(scope="module")
def cluster() -> Iterator[RedisCluster]:
    with RedisCluster() as one:
        yield one


@pytest.mark.slow
def test_slots_that_move_under_load_lose_nothing_and_fail_no_call(cluster: RedisCluster) -> None:
    """Slots go from each primary to the next, key by key: MOVED and ASK, and no TRYAGAIN, as a record and its lease have one key."""

    async def scenario() -> None:
        tier = await started(settings(cluster, timeout=PATIENT_S))
        async with Load(tier, batches=True) as load:
            leased, refreshed = new_key(), new_key()
            await tier.put(refreshed, record(version(1)), LONG_MS)
            assert await tier.get_or_lease(leased, 7, LONG_MS) == Leased(7, None)
            assert await tier.get_or_lease(refreshed, 8, LONG_MS, seen=version(1)) == Leased(8, record(version(1)))
            names = [tier.names.record(*key) for key in [leased, refreshed, *[key for keys in load.keys for key in keys[:1]]]]
            assert [key_slot(name) for name in names] == [cluster.slot(name.decode()) for name in names]
            moved = 0
            for slot in sorted({key_slot(name) for name in names}):
                owner = cluster.nodes.index(cluster.primary_of(slot))
                moved += await asyncio.to_thread(cluster.move, slot, cluster.nodes[(owner + 1) % 3], 1, 0.1)
            await load.until_more()
            assert moved >= 2 and tier.client.redirected > 0
            assert not load.wrong and not load.errors
            assert await tier.put(leased, record(version(2)), LONG_MS, token=7) == Stored(), "a lease moves with its key"
            assert await tier.put(refreshed, record(version(2)), LONG_MS, token=8) == Stored()
        await tier.close()

    uvloop.run(scenario())


def test_multi_key_call_is_retried_during_migration(cluster: RedisCluster) -> None:
    """Tiers send no multi-key commands, but a caller that did would see neither TRYAGAIN nor a partial result."""

    async def scenario() -> None:
        tier = await started(settings(cluster, timeout=PATIENT_S))
        slot = cluster.slot("{both}")
        source = cluster.primary_of(slot)
        target = next(cluster.primary_of(other) for other in (0, 8000, 16000) if cluster.primary_of(other) is not source)
        words = ("MGET", "{both}1", "{both}2")
        assert await tier.client.call(b"{both}", ("SET", "{both}1", "value"), True) == b"OK"
        target.cli("CLUSTER", "SETSLOT", slot, "IMPORTING", cluster.id_of(source))
        source.cli("CLUSTER", "SETSLOT", slot, "MIGRATING", cluster.id_of(target))
        brief = await started(settings(cluster, timeout=1.0))
        await until(lambda: (node := brief.client.node_pool.of(b"{both}")) and node.connections, "a connection to the slot's node")
        with pytest.raises(TierError, match="moved: received only TRYAGAIN"):
            await brief.client.call(b"{both}", words, False)
        await brief.close()
        asked = asyncio.ensure_future(tier.client.call(b"{both}", words, False))
        await asyncio.to_thread(cluster.move, slot, target)
        assert await asked == [b"value", None]
        await tier.close()

    uvloop.run(scenario())


def test_a_new_client_reads_what_was_moved_and_asks_for_the_slots_once(cluster: RedisCluster) -> None:
    async def scenario() -> None:
        tier = await started(settings(cluster, timeout=PATIENT_S))
        keys = [new_key() for _ in range(50)]
        assert await tier.put_many([(key, record(version(1)), LONG_MS) for key in keys]) == [Stored()] * 50
        assert await tier.get_many(keys) == [record(version(1))] * 50
        assert tier.client.redirected == 0 and tier.client.node_pool.refreshed == 1
        assert {node.name for node in tier.client.node_pool.serving} == {cluster.primary_of(slot).address for slot in (0, 8000, 16000)}
        await tier.close()

    uvloop.run(scenario())


@pytest.mark.parametrize("loses_slot", [False, True])
def test_a_planned_failover_loses_nothing_and_fails_no_call(loses_slot: bool) -> None:
    """In CLUSTER FAILOVER, the primary pauses clients until its replica catches up, then redirects them.

    A stale cluster bus message sometimes makes a node forget the new owner, as `loses_slot` does.
    Calls may fail only then, while Redis reports that the slot is not served.
    """

    async def fail_over(cluster: RedisCluster, slot: int) -> None:
        primary = await asyncio.to_thread(cluster.primary_of, slot)
        (replica,) = cluster.replicas_of(primary)
        await asyncio.to_thread(replica.cli, "CLUSTER", "FAILOVER")
        await until(lambda: primary.info("replication")["role"] == "slave", "the handover")
        if loses_slot:
            with contextlib.suppress(ResponseError):  # it has lost the slot by itself
                primary.cli("CLUSTER", "DELSLOTS", slot)
        assert await asyncio.to_thread(cluster.wait_taken_over, primary, slot) is replica

    async def scenario(cluster: RedisCluster) -> None:
        tier = await started(settings(cluster, timeout=3 * PATIENT_S))
        async with Load(tier, batches=True) as load:
            for slot in (0, 16000):
                await fail_over(cluster, slot)
                await load.until_more()
            primaries = {cluster.primary_of(slot).address for slot in (0, 8000, 16000)}
            await load.until(lambda: {node.name for node in tier.client.node_pool.serving} == primaries, "the slot map to be refreshed")
            assert not load.wrong
            if load.errors:
                assert set(tier.stats.errors) - {"open"} == {"cluster_down"}, load.errors
        await tier.close()
        await asyncio.to_thread(cluster.wait_ok)

    with RedisCluster() as cluster:
        uvloop.run(scenario(cluster))


@pytest.mark.slow
def test_one_node_that_is_slow_or_full_is_no_trouble_for_the_others(cluster: RedisCluster) -> None:
    async def scenario() -> None:
        tier = await started(settings(cluster, timeout=3 * TIMEOUT_S))
        async with Load(tier) as load:
            ill = cluster.primary_of(0)
            (node,) = [node for node in tier.client.node_pool.serving if node.name == ill.address]
            others = [other for other in tier.client.node_pool.serving if other is not node]
            ill.lag(2000)  # while it answers other nodes, so that none takes over
            await load.until(lambda: node.reads.why == "timeout", "the node's breaker to open")
            await load.until_more()
            await load.until(lambda: node.reads.why is node.writes.why is None, "the node to be back")
            ill.fill()
            try:
                await load.until(lambda: node.writes.why == "full", "the node's breaker of writes to open")
                await load.until_more()
                assert node.reads.why is None
            finally:
                ill.empty_out()
            await load.until(lambda: node.writes.why is None, "the node to be back")
            assert not load.wrong and sum(other.reads.opened + other.writes.opened for other in others) == 0
        await tier.close()

    uvloop.run(scenario())


@pytest.mark.usefixtures("quick_failover")
def test_a_primary_that_dies_is_replaced_and_the_others_serve_on(cluster: RedisCluster) -> None:
    async def scenario() -> None:
        tier = await started(settings(cluster, timeout=2.0))
        for node in cluster.nodes:
            node.cli("CONFIG", "SET", "cluster-require-full-coverage", "no")
        async with Load(tier, lossy=True) as load:
            slot = key_slot(tier.names.record(*load.keys[0][0]))
            killed = cluster.primary_of(slot)
            (node,) = [node for node in tier.client.node_pool.serving if node.name == killed.address]
            killed.kill()
            await load.until(lambda: node.reads.why == "gone", "the node's breaker to open")
            assert tier.available, "the other nodes are asked"
            with pytest.raises(TierError) as refused:
                await tier.get(load.keys[0][0])
            assert (refused.value.reason, refused.value.why) == ("open", "gone")
            await load.until_more()
            promoted = await asyncio.to_thread(cluster.wait_taken_over, killed, slot)
            await load.until(lambda: promoted.address in {one.name for one in tier.client.node_pool.serving}, "the new primary to be known")
            await load.until(lambda: node not in tier.client.node_pool.serving, "the dead one to be forgotten")
            key = load.keys[0][0]
            assert await tier.put(key, record(version(1 << 20), key.key + b"=%d" % (1 << 20)), LONG_MS) == Stored()
            await load.until_more()
            assert not load.wrong
            assert {reason for _, reason in load.errors} <= {"open", "gone", "timeout", "cluster_down", "moved", "loading"}
            killed.restart()
            await asyncio.to_thread(cluster.wait_ok)
            before = sum(load.errors.values())
            await load.until_more(100)
            assert sum(load.errors.values()) == before and not load.wrong
        await tier.close()

    uvloop.run(scenario())


@pytest.mark.slow
@pytest.mark.usefixtures("quick_failover")
def test_cluster_outage_is_reported_and_recovers(cluster: RedisCluster) -> None:
    """A primary stalls; without full slot coverage no node serves until its replica takes over."""

    async def scenario() -> None:
        tier = await started(settings(cluster, timeout=TIMEOUT_S))
        for node in cluster.nodes:
            node.cli("CONFIG", "SET", "cluster-require-full-coverage", "yes")
        async with Load(tier, lossy=True) as load:
            stalled = cluster.primary_of(key_slot(tier.names.record(*load.keys[0][0])))
            (node,) = [node for node in tier.client.node_pool.serving if node.name == stalled.address]
            stalled.pause()
            try:
                await load.until(lambda: node.reads.why is not None, "the node's breaker to open")
                await load.until(lambda: node not in tier.client.node_pool.serving, "another to take over")
                await load.until_more()
            finally:
                stalled.resume()
            await load.until_more(100)
            assert not load.wrong and "cluster_down" in {reason for _, reason in load.errors}
        await tier.close()
        await asyncio.to_thread(cluster.wait_ok)

    uvloop.run(scenario())


def test_sentinels_fail_a_primary_over() -> None:
    async def scenario() -> None:
        with RedisSentinel() as sentinels:
            tier = await started(settings(sentinels, timeout=2.0))
            async with Load(tier, lossy=True) as load:
                first = sentinels.primary
                assert [node.name for node in tier.client.node_pool.serving] == [first.address]
                sentinels.detect_failures_quickly()
                first.kill()
                await load.until(lambda: not tier.available, "the breaker to open")
                await load.until(lambda: [node.name for node in tier.client.node_pool.serving] != [first.address], "the new primary")
                await load.until_more()
                await load.until(lambda: [node.name for node in tier.client.node_pool.serving] == [sentinels.primary.address], "one view")
                assert not load.wrong
                sentinels.sentinels[0].kill()
                before = sum(load.errors.values())
                await load.until_more(100)
                assert sum(load.errors.values()) == before, "a Sentinel's death is nobody's trouble"
            await tier.close()

    uvloop.run(scenario())


def test_sentinels_that_do_not_know_the_primary() -> None:
    async def scenario() -> None:
        with RedisSentinel() as sentinels:
            tier = await started(settings(sentinels, master="another", timeout=TIMEOUT_S))
            async with asyncio.timeout(60):
                while tier.available:  # noqa: ASYNC110 (nothing tells)
                    await asyncio.sleep(0.01)
            with pytest.raises(TierError, match="knows no 'another'"):
                await tier.get(new_key())
            await tier.close()

    uvloop.run(scenario())


@pytest.mark.parametrize("answer", [None, 5, [[0]], [[0, 16384, [b"a", 1]]], [[5, 4, [b"a", 1]]], [[0, 1, []]], [[0, 1, [b"\xff", 1]]]])
def test_invalid_slot_map_is_an_error(answer: object) -> None:
    with pytest.raises(TierError, match="protocol"):
        parse_slots(answer, ("a", 1))


def test_node_without_an_address_uses_the_queried_one() -> None:
    assert parse_slots([[0, 5, [b"", 7, b"id"]], [6, 9, [None, 0]]], ("a", 1)) == [(0, 5, ("a", 7)), (6, 9, ("a", 1))]
