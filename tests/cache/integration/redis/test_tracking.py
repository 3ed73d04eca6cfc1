"""Client-side tracking on real servers: changes invalidate, and races and disconnects leave no stale value trusted."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import Any

import pytest

from agent.cache.objects.core.guards import Guards, TrackingToken
from agent.cache.redis.config import TierConfig
from agent.cache.redis.interfaces import Key, TierError
from agent.cache.redis.tier import RedisTier, sweep
from agent.cache.redis.tracking import Tracker
from tests.harness.net.slow_link import SlowLink
from tests.harness.redis.servers import RedisCluster, RedisSentinel, RedisServer
from tests.harness.redis.tiers import new_key, record, settings, started, version

pytestmark = pytest.mark.xdist_group("redis tiers")
HORIZON_S = 0.6
BEAT_S = 0.1


class Cache:
    """A tracked tier and a writing tier, in one loop."""

    def __init__(self, reads: TierConfig, writes: TierConfig) -> None:
        self._runner = asyncio.Runner()
        self.told: list[bytes] = []
        self.tier, self.writer = self.run(self._start(reads, writes))

    async def _start(self, reads: TierConfig, writes: TierConfig) -> tuple[RedisTier, RedisTier]:
        self.tracker = Tracker(Guards(HORIZON_S), BEAT_S, self._changed)
        tier = RedisTier("l2", reads)
        tier.client.track(self.tracker)
        tier.start()
        return tier, await started(writes)

    def _changed(self, keys: Sequence[bytes]) -> None:
        self.told += keys

    def run[T](self, work: Awaitable[T]) -> T:
        async def whole() -> T:
            return await work

        return self._runner.run(whole())

    def name(self, key: Key) -> bytes:
        return self.tier.names.record(*key)

    async def read(self, key: Key) -> TrackingToken | None:
        """Read as a cache does, ignoring the value."""
        mark = self.tracker.begin(self.name(key))
        try:
            with contextlib.suppress(TierError):
                await self.tier.get(key)
        finally:
            seal = self.tracker.end(mark)
        return seal

    async def read_until_kept(self, key: Key, by: str = "") -> TrackingToken:
        """`by` is the server whose connection must track the key."""
        async with asyncio.timeout(60):
            while True:
                seal = await self.read(key)
                if seal is not None and by in ("", seal.guard.name):
                    return seal
                await asyncio.sleep(0.005)

    async def until(self, holds: Callable[[], Any]) -> None:
        async with asyncio.timeout(60):
            while not holds():  # noqa: ASYNC110 - what is waited for is other code's
                await asyncio.sleep(0.005)

    async def write(self, key: Key, stamp: int) -> None:
        await self.writer.put(key, record(version(stamp), b"value"), 60_000)

    def close(self) -> None:
        self.run(self.tier.close())
        self.run(self.writer.close())
        self._runner.close()


@contextlib.contextmanager
def cache(reads: Any, writes: Any = None) -> Iterator[Cache]:
    made = Cache(reads if isinstance(reads, TierConfig) else settings(reads), settings(writes or reads))
    try:
        yield made
    finally:
        made.close()


@pytest.fixture(scope="module")
def server() -> Iterator[RedisServer]:
    with RedisServer() as made:
        yield made


@pytest.fixture(scope="module")
def on_server(server: RedisServer) -> Iterator[Cache]:
    with cache(server) as made:
        yield made


@pytest.fixture(scope="module")
def cluster() -> Iterator[RedisCluster]:
    with RedisCluster() as made:
        yield made


def test_reader_is_notified_once_of_a_change(on_server: Cache) -> None:
    async def story() -> None:
        one, other = new_key(), new_key()
        seal = await on_server.read_until_kept(one)
        assert on_server.tracker.trusts(seal)
        await on_server.write(other, 1)
        await on_server.write(one, 1)
        await on_server.until(lambda: on_server.told)
        await on_server.write(one, 2)
        await on_server.read_until_kept(other)  # its reply follows all earlier invalidations
        assert on_server.told == [on_server.name(one)]
        on_server.told.clear()

    on_server.run(story())


def test_a_lease_that_finds_a_record_counts_as_a_read(on_server: Cache) -> None:
    async def story() -> None:
        key = new_key()
        await on_server.write(key, 1)
        mark = on_server.tracker.begin(on_server.name(key))
        await on_server.tier.get_or_lease(key, 7, 1000)
        seal = on_server.tracker.end(mark)
        assert seal is not None and on_server.tracker.trusts(seal)
        await on_server.write(key, 2)
        await on_server.until(lambda: on_server.name(key) in on_server.told)
        on_server.told.clear()

    on_server.run(story())


def test_value_changed_before_caching_is_dropped(on_server: Cache) -> None:
    async def story() -> None:
        key = new_key()
        mark = on_server.tracker.begin(on_server.name(key))
        await on_server.tier.get(key)
        await on_server.write(key, 1)
        await on_server.until(lambda: on_server.told)
        assert on_server.tracker.end(mark) is None
        on_server.told.clear()

    on_server.run(story())


def test_server_tracks_only_cacheable_keys(server: RedisServer, on_server: Cache) -> None:
    before = int(server.info("stats")["tracking_total_keys"])
    on_server.run(on_server.tier.get(new_key()))
    assert int(server.info("stats")["tracking_total_keys"]) == before
    on_server.run(on_server.read_until_kept(new_key()))
    assert int(server.info("stats")["tracking_total_keys"]) == before + 1


def test_expiry_and_flush_invalidate(server: RedisServer, on_server: Cache) -> None:
    async def story() -> None:
        key = new_key()
        await on_server.writer.put(key, record(version(1), b"value"), 300)
        await on_server.read_until_kept(key)
        await on_server.until(lambda: on_server.told == [on_server.name(key)])
        seal = await on_server.read_until_kept(key)
        server.cli("FLUSHALL")
        await on_server.until(lambda: not on_server.tracker.trusts(seal))
        assert on_server.tracker.trusts(await on_server.read_until_kept(key))
        assert on_server.tracker.guards.flushed == 1
        on_server.told.clear()

    on_server.run(story())


def test_disconnect_invalidates_all_and_reconnect_resumes_tracking(server: RedisServer, on_server: Cache) -> None:
    async def story() -> None:
        key = new_key()
        seal = await on_server.read_until_kept(key)
        server.cli("CLIENT", "KILL", "TYPE", "normal")
        await on_server.until(lambda: not on_server.tracker.trusts(seal))
        assert on_server.tracker.trusts(await on_server.read_until_kept(key))
        assert not on_server.tracker.trusts(seal)

    on_server.run(story())


def test_silent_connection_is_distrusted_after_the_horizon(server: RedisServer) -> None:
    with SlowLink((server.host, server.port)) as link, cache(settings(server, nodes=(link.address,)), server) as made:

        async def story() -> None:
            seal = await made.read_until_kept(new_key())
            link.stall()
            await made.until(lambda: not made.tracker.trusts(seal))
            assert made.tracker.connection_counts() == (0, 1)  # distrusted, but not closed
            link.flow()
            await made.until(lambda: made.tracker.connection_counts() == (1, 1))
            assert made.tracker.trusts(seal)  # all pending invalidations have arrived

        made.run(story())


def test_denied_tracking_disables_local_caching(server: RedisServer, tmp_path: Any) -> None:
    server.cli("ACL", "SETUSER", "plain", "on", ">secret", "~*", "+@all", "-client")
    (tmp_path / "password").write_text("secret\n")
    with cache(settings(server, username="plain", password_file=str(tmp_path / "password")), server) as made:

        async def story() -> None:
            key = new_key()
            await made.write(key, 1)
            assert await made.tier.get(key) is not None
            assert await made.read(key) is None
            assert made.tracker.refusals >= 1 and "NOPERM" in made.tracker.refusal and made.tracker.connection_counts() == (0, 0)

        made.run(story())


def test_a_key_that_moves_between_nodes_is_never_kept_unwatched(cluster: RedisCluster) -> None:
    with cache(cluster) as made:

        async def story() -> None:
            key = new_key()
            name = made.name(key).decode()
            slot = cluster.slot(name)
            source = cluster.primary_of(slot)
            target = next(node for node in cluster.nodes[:3] if node is not source)
            await made.write(key, 1)
            await made.read_until_kept(key)
            target.cli("CLUSTER", "SETSLOT", slot, "IMPORTING", cluster.id_of(source))
            source.cli("CLUSTER", "SETSLOT", slot, "MIGRATING", cluster.id_of(target))
            source.cli("MIGRATE", target.host, target.port, name, 0, 5000)
            await made.until(lambda: made.told == [made.name(key)])  # the key left the node it was read from
            assert await made.read(key) is None  # the read went to two nodes
            for node in (target, source, cluster.nodes[0], cluster.nodes[1], cluster.nodes[2]):
                node.cli("CLUSTER", "SETSLOT", slot, "NODE", cluster.id_of(target))
            await made.read_until_kept(key, target.address)
            await made.write(key, 2)
            await made.until(lambda: made.told == [made.name(key)] * 2)

        made.run(story())


@pytest.mark.usefixtures("quick_failover")
@pytest.mark.slow
def test_a_failover_leaves_nothing_of_the_old_primary_trusted(cluster: RedisCluster) -> None:
    with cache(settings(cluster, refresh=0.2), cluster) as made:

        async def story() -> None:
            key = new_key()
            primary = cluster.primary_of(cluster.slot(made.name(key).decode()))
            replica = cluster.replicas_of(primary)[0]
            await made.write(key, 1)
            seal = await made.read_until_kept(key, primary.address)
            replica.cli("CLUSTER", "FAILOVER")  # a planned one: the old primary's connections stay
            await made.until(lambda: not made.tracker.trusts(seal))
            seal = await made.read_until_kept(key, replica.address)
            await made.write(key, 2)
            await made.until(lambda: made.name(key) in made.told)
            seal = await made.read_until_kept(key, replica.address)
            replica.kill()  # an unplanned failover
            await made.until(lambda: not made.tracker.trusts(seal))
            await made.read_until_kept(key, primary.address)

        made.run(story())


def test_sweep_removes_only_matching_keys_on_every_node(cluster: RedisCluster) -> None:
    with cache(cluster) as made:

        async def story() -> None:
            cluster.wait_ok()
            keys = [new_key("out" if number % 2 else "stay") for number in range(60)]
            for key in keys:
                await made.write(key, 1)
            assert await sweep(made.tier, lambda key: key.namespace == "out") == 30
            left = await made.tier.get_many(keys)
            assert [key.namespace for key, found in zip(keys, left, strict=True) if found is not None] == ["stay"] * 30
            assert await sweep(made.tier, lambda key: key.namespace == "out") == 0

        made.run(story())


def test_tracking_resumes_after_sentinel_failover() -> None:
    with RedisSentinel() as sentinel, cache(sentinel) as made:

        async def story() -> None:
            key = new_key()
            seal = await made.read_until_kept(key)
            sentinel.detect_failures_quickly()
            sentinel.first.kill()
            await made.until(lambda: not made.tracker.trusts(seal))
            await made.read_until_kept(key, sentinel.servers[1].address)
            await made.until(lambda: made.writer.writable)
            await made.write(key, 2)
            await made.until(lambda: made.name(key) in made.told)

        made.run(story())
