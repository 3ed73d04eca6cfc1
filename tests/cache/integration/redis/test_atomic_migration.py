"""Atomic slot migration in Redis 8.4 and later moves all slots or none, even if a node dies midway."""

import asyncio
from collections.abc import Iterator

import pytest
from msgspec import structs

from agent.cache.redis.cluster.plan import Rules, Target, plan
from agent.cache.redis.cluster.slots import key_slot
from agent.cache.redis.manager.atomic_migration import SLOTS_MAX
from agent.cache.redis.manager.rebalance import Rebalance
from agent.cache.redis.manager.repairer import Repairer
from agent.cache.redis.manager.throttle import RateLimits
from tests.harness.redis.load import Load, keys_in
from tests.harness.redis.manager import manager, moves, nothing_is_left_open, run, slots_of, taken_over
from tests.harness.redis.program import newest
from tests.harness.redis.repair import all_back
from tests.harness.redis.servers import RedisCluster
from tests.harness.wait import until

pytestmark = pytest.mark.xdist_group("redis-manager")
SLOW_US = 100_000
"""Delay per migrated key, which leaves time for a kill midway."""


@pytest.fixture(scope="module")
def cluster() -> Iterator[RedisCluster]:
    if not newest():
        pytest.skip("no redis-server of 8.4 or later: `make test-tools` installs one with micromamba")
    with RedisCluster(program=newest()) as found:
        yield found


@pytest.fixture(autouse=True)
def empty(cluster: RedisCluster) -> None:
    for node in cluster.nodes:
        node.cli("CONFIG", "SET", "rdb-key-save-delay", 0)
        if node.cli("ROLE")[0] == "master":
            node.cli("FLUSHALL")


def test_slot_batches_migrate_and_return_under_load(cluster: RedisCluster) -> None:
    async def work() -> None:
        fleet, mover = manager(cluster)
        topology = await fleet.refresh()
        first = topology.serving()[0].id
        targets = [Target(one.id, one.address) for one in topology.serving()]
        made = plan(topology.owners, {}, [structs.replace(one, capacity=float(one.id != first)) for one in targets], Rules(slots_max=600))
        assert len(made.moves) == 600 and {move.source for move in made.moves} == {first}
        told: list[int] = []
        async with Load(cluster, keys_in([move.slot for move in made.moves[::20]], 3)) as load:
            await load.until(100)
            outcome = await Rebalance(fleet, mover, lambda number, _: told.append(number)).run(made.moves)
            assert outcome.stopped == "" and outcome.skipped == ()
            assert outcome.figures.slots == 600 and outcome.figures.keys >= 90
            assert 600 / SLOTS_MAX <= outcome.figures.calls <= 6
            assert told == list(range(1, 601))
            assert all(fleet.topology.owners[move.slot] == move.target for move in made.moves)
            await load.until(100)
            back = [structs.replace(move, source=move.target, target=move.source) for move in made.moves]
            outcome = await Rebalance(fleet, mover).run(back)
            assert outcome.stopped == "" and fleet.topology.owners == topology.owners
            await load.until(100)
        assert load.failed == 0
        await load.verify()
        await nothing_is_left_open(fleet)

    run(work)


@pytest.mark.slow
@pytest.mark.parametrize(("victim", "manager_dies"), [("source", False), ("target", False), ("source", True), ("target", True)])
@pytest.mark.usefixtures("quick_failover")
def test_a_failover_in_the_middle_moves_all_or_none_and_loses_no_key(cluster: RedisCluster, victim: str, manager_dies: bool) -> None:
    async def work() -> None:
        fleet, mover = manager(cluster)
        await fleet.refresh()
        slots, owner, other = slots_of(fleet, 0, 4)
        keys = keys_in(slots, 6, victim)
        await fleet.node(owner).ask_many([("SET", key, key) for key in keys])
        source, target = (cluster.node_of(fleet.node(id_).address) for id_ in (owner, other))
        source.cli("CONFIG", "SET", "rdb-key-save-delay", SLOW_US)
        task = asyncio.create_task(Rebalance(fleet, mover, patience_s=30).run(moves(slots, owner, other)))
        while int(target.info("keyspace").get("db0", "keys=0").partition("=")[2].partition(",")[0]) < 4:
            assert not task.done(), task.result()
            await asyncio.sleep(0.01)
        (source if victim == "source" else target).kill()
        if manager_dies:
            task.cancel()
            fleet, mover = manager(cluster)
            await taken_over(fleet, owner if victim == "source" else other)
            assert await Repairer(mover).run() == []
            if victim == "source":  # the target resumes its import from the promoted replica
                await until(lambda: "cluster_slot_migration_active_tasks:0" in target.cli("CLUSTER", "INFO"), "the import to end")
                assert await Repairer(mover).run() == []
        else:
            outcome = await task
            assert outcome.stopped == "" and outcome.skipped == (), outcome
            assert outcome.figures.recovered == 1
        await nothing_is_left_open(fleet)
        now = {fleet.topology.owners[slot] for slot in slots}
        assert len(now) == 1 and (manager_dies or owner not in now)
        for key in keys:
            holder = fleet.topology.owners[key_slot(key.encode())]
            assert await fleet.node(holder).ask("GET", key) == key.encode()

    try:
        run(work)
    finally:
        all_back(cluster)


def test_full_target_is_left_unchanged(cluster: RedisCluster) -> None:
    async def work() -> None:
        fleet, mover = manager(cluster)
        await fleet.refresh()
        slots, owner, other = slots_of(fleet, 1, 2)
        target = cluster.node_of(fleet.node(other).address)
        target.fill()
        try:
            outcome = await Rebalance(fleet, mover).run(moves(slots, owner, other))
        finally:
            target.empty_out()
        assert "has too little memory" in outcome.stopped and outcome.figures.slots == 0
        await nothing_is_left_open(fleet)
        assert {fleet.topology.owners[slot] for slot in slots} == {owner}

    run(work)


@pytest.mark.slow
def test_cancelled_migration_is_retried(cluster: RedisCluster) -> None:
    async def work() -> None:
        fleet, mover = manager(cluster)
        await fleet.refresh()
        slots, owner, other = slots_of(fleet, 2, 2)
        keys = keys_in(slots, 5, "again")
        await fleet.node(owner).ask_many([("SET", key, key) for key in keys])
        source, target = (cluster.node_of(fleet.node(id_).address) for id_ in (owner, other))
        source.cli("CONFIG", "SET", "rdb-key-save-delay", SLOW_US)
        waits: list[str] = []
        task = asyncio.create_task(Rebalance(fleet, mover, trouble=waits.append).run(moves(slots, owner, other)))
        while not target.cli("CLUSTER", "MIGRATION", "CANCEL", "ALL"):
            assert not task.done(), task.result()
            await asyncio.sleep(0.01)
        outcome = await task
        assert outcome.stopped == "" and outcome.figures.slots == 2
        assert len(waits) == 1 and "user request" in waits[0]
        assert await fleet.node(other).ask_many([("GET", key) for key in keys]) == [key.encode() for key in keys]

    run(work)


@pytest.mark.slow
def test_batch_migration_is_rate_limited(cluster: RedisCluster) -> None:
    async def work() -> None:
        fleet, mover = manager(cluster, RateLimits(keys_per_s=20))
        await fleet.refresh()
        slots, owner, other = slots_of(fleet, 0, 6)
        await fleet.node(owner).ask_many([("SET", key, "v") for key in keys_in(slots, 10)])
        planned = [structs.replace(move, keys=10) for move in moves(slots, owner, other)]
        outcome = await Rebalance(fleet, mover).run(planned)
        assert outcome.stopped == "" and outcome.figures.calls == 3
        assert outcome.seconds >= (60 - 20 - 2) / 20  # the first are free, and so is a tenth of a second

    run(work)


@pytest.mark.slow
def test_slots_moved_back_are_not_deleted_late(cluster: RedisCluster) -> None:
    """The node is still deleting its old copies when the slot returns."""

    async def work() -> None:
        fleet, mover = manager(cluster)
        topology = await fleet.refresh()
        slots, owner, other = slots_of(fleet, 0, 40)
        async with Load(cluster, keys_in(slots, 2)) as load:
            for _ in range(4):
                outcome = await Rebalance(fleet, mover).run(moves(slots, owner, other))
                assert outcome.stopped == "" and outcome.skipped == ()
                owner, other = other, owner
            await load.until(100)
        await load.verify()
        assert fleet.topology.owners == topology.owners

    run(work)
