"""A tier on a real Redis that is slow, stalled, cut off, gone, full, read-only, loading or locked, under load all the while."""

import asyncio
import contextlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import uvloop
from prometheus_client.parser import text_string_to_metric_families

from agent.app.reference import CATALOGUE
from agent.cache.redis.breaker import CLOSED, FAILURES_MAX
from agent.cache.redis.client import IN_FLIGHT_MAX
from agent.cache.redis.config import TierConfig
from agent.cache.redis.interfaces import Found, TierError
from agent.cache.redis.node import BUSY_CONNECTION, CONNECTIONS_MAX
from agent.cache.redis.tier import RedisTier
from agent.features.tiers.metrics import METRICS, tier_metrics
from agent.framework.metrics import Families
from tests.harness.net.slow_link import SlowLink
from tests.harness.redis.servers import RedisServer
from tests.harness.redis.tier_load import Load
from tests.harness.redis.tiers import new_key, record, started, version

pytestmark = pytest.mark.xdist_group("redis trouble")

TIMEOUT_S = 0.1
LONG_MS = 60_000


@pytest.fixture(scope="module")
def server() -> Iterator[RedisServer]:
    with RedisServer() as one:
        yield one


@pytest.fixture
def link(server: RedisServer) -> Iterator[SlowLink]:
    with SlowLink((server.host, server.port)) as one:
        yield one


def settings_of(address: str, timeout: float = 0.5, connect_timeout: float = 0.5, **changes: Any) -> TierConfig:
    return TierConfig(nodes=(address,), timeout=timeout, connect_timeout=connect_timeout, **changes)


async def through(link: SlowLink, **changes: Any) -> RedisTier:
    return await started(settings_of(link.address, **changes))


async def soon(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(60):
        while not condition():  # noqa: ASYNC110 (nothing tells)
            await asyncio.sleep(0.01)


@pytest.mark.slow
def test_slow_redis_is_bypassed_until_it_recovers(link: SlowLink) -> None:
    async def scenario() -> None:
        tier = await through(link, timeout=TIMEOUT_S)
        async with Load(tier) as load:
            link.latency_s = 3 * TIMEOUT_S
            await load.until(lambda: not tier.available, "the breaker to open")
            await load.until_refused("get", "open")
            await load.until_refused("put", "open")
            for call in (tier.get(new_key()), tier.get_many([new_key(), new_key()]), tier.get_or_lease(new_key(), 7, LONG_MS)):
                with pytest.raises(TierError) as refused:
                    await call
                assert (refused.value.reason, refused.value.why) == ("open", "timeout")
            link.latency_s = 0.0
            await load.until(lambda: tier.available and tier.writable, "the breaker to close")
            await load.until_more()
            assert not load.wrong
            (node,) = tier.client.node_pool.serving
            assert node.reads.opened >= 1 and node.reads.state == CLOSED
        await tier.close()

    uvloop.run(scenario())


@pytest.mark.slow
def test_paused_redis_resumes(server: RedisServer, link: SlowLink) -> None:
    async def scenario() -> None:
        tier = await through(link, timeout=TIMEOUT_S)
        async with Load(tier) as load:
            server.pause()
            try:
                await load.until(lambda: not tier.available, "the breaker to open")
                await load.until_refused("get", "open")
            finally:
                server.resume()
            await load.until_more()
            assert not load.wrong, "answers that came late belong to calls that were given up"
        await tier.close()

    uvloop.run(scenario())


def test_lease_calls_detect_failure_equally_fast(server: RedisServer, link: SlowLink) -> None:
    """Lease calls are writes, which have a separate breaker."""

    async def scenario() -> None:
        tier = await through(link)
        await tier.get_or_lease(new_key(), 7, LONG_MS)
        link.stall()
        waited = 0
        while tier.available:
            waited += 1
            with contextlib.suppress(TierError):
                await tier.get_or_lease(new_key(), 7, LONG_MS)
        assert waited <= FAILURES_MAX and not tier.writable, "each failure counts for reads too"
        await tier.close()

    uvloop.run(scenario())


@pytest.mark.slow
def test_a_connection_that_is_half_open(link: SlowLink) -> None:
    """The link goes silent without an error. Afterwards the dead connections are replaced."""

    async def scenario() -> None:
        tier = await through(link, timeout=TIMEOUT_S)
        async with Load(tier) as load:
            link.stall()
            await load.until(lambda: not tier.available, "the breaker to open")
            await load.until(lambda: not tier.client.node_pool.serving[0].connections, "the dead connections to be given up")
            link.flow()
            await load.until_more()
            assert not load.wrong and link.accepted >= 2
        await tier.close()

    uvloop.run(scenario())


def test_a_connection_that_is_cut_costs_no_call_and_opens_no_breaker(link: SlowLink) -> None:
    async def scenario() -> None:
        tier = await through(link, timeout=5.0, connect_timeout=5.0)
        async with Load(tier, batches=True) as load:
            for _ in range(5):
                link.cut()
                await load.until_more(10)
            assert not load.errors and not load.wrong
            assert tier.client.node_pool.serving[0].reads.opened == 0 and link.accepted >= 6
        await tier.close()

    uvloop.run(scenario())


def test_redis_outage_and_recovery(server: RedisServer) -> None:
    async def scenario() -> None:
        tier = await started(settings_of(server.address))
        async with Load(tier, lossy=True) as load:
            server.kill()
            await load.until(lambda: not tier.available, "the breaker to open")
            await load.until_refused("get", "open")
            with pytest.raises(TierError) as refused:
                await tier.get(new_key())
            assert (refused.value.reason, refused.value.why) == ("open", "gone")
            server.restart()
            await load.until_more()
            assert not load.wrong
        await tier.close()

    uvloop.run(scenario())


def test_redis_down_at_startup(server: RedisServer) -> None:
    async def scenario() -> None:
        with SlowLink((server.host, server.port)) as link:
            link.refuse()
            tier = await through(link)
            with pytest.raises(TierError) as refused:
                await tier.get(new_key())
            assert refused.value.reason in ("timeout", "open")
            await soon(lambda: not tier.available)
            link.accept()
            async with Load(tier):
                pass
            await tier.close()

    uvloop.run(scenario())


def test_a_full_redis_answers_reads(server: RedisServer) -> None:
    async def scenario() -> None:
        tier = await started(settings_of(server.address))
        there, missing = new_key(), new_key()
        kept = record(version(1), b"kept")
        async with Load(tier) as load:
            await tier.put(there, kept, LONG_MS)
            server.fill()
            try:
                await load.until(lambda: not tier.writable, "the breaker of writes to open")
                assert load.errors[("put", "full")] >= 1
                await load.until_refused("put", "open")
                assert tier.available
                before = load.good["get"]
                await load.until(lambda: load.good["get"] > before + 30, "reads to go on")
                assert not any(operation == "get" for operation, _ in load.errors)
                assert await tier.get_or_lease(there, 7, LONG_MS) == Found(kept)
                assert await tier.get_many([there, missing]) == [kept, None]
                (refusal,) = await tier.put_many([(missing, kept, LONG_MS)])
                assert isinstance(refusal, TierError) and (refusal.reason, refusal.why) == ("open", "full")
                with pytest.raises(TierError) as refused:
                    await tier.get_or_lease(missing, 7, LONG_MS)
                assert (refused.value.reason, refused.value.why) == ("open", "full")
            finally:
                server.empty_out()
            await load.until_more()
            assert tier.writable and not load.wrong
        await tier.close()

    uvloop.run(scenario())


def test_lease_is_not_renewed_after_a_failed_write(server: RedisServer) -> None:
    """The lease is never used again, and other loaders would wait for it to expire."""

    async def scenario() -> None:
        tier, key = await started(settings_of(server.address)), new_key()
        await tier.get_or_lease(key, 7, 10 * LONG_MS)
        assert len(tier.holding) == 1
        server.fill()
        try:
            with pytest.raises(TierError):
                await tier.put(key, record(version(1)), LONG_MS, token=7)
            assert len(tier.holding) == 0
        finally:
            server.empty_out()
            await tier.close()

    uvloop.run(scenario())


def test_a_redis_that_became_a_replica_answers_reads(server: RedisServer) -> None:
    async def scenario() -> None:
        tier = await started(settings_of(server.address))
        async with Load(tier) as load:
            server.cli("REPLICAOF", "127.0.0.1", 1)
            try:
                await load.until(lambda: not tier.writable, "the breaker of writes to open")
                assert load.errors[("put", "read_only")] >= 1
                before = load.good["get"]
                await load.until(lambda: load.good["get"] > before + 30, "reads to go on")
                assert tier.available and not any(operation == "get" for operation, _ in load.errors)
            finally:
                server.cli("REPLICAOF", "NO", "ONE")
            await load.until_more()
            assert not load.wrong
        await tier.close()

    uvloop.run(scenario())


def test_a_redis_that_loads_its_data(tmp_path: Path) -> None:
    slow_to_load = {"key_load_delay": 3_000, "rdbcompression": "no"}  # it serves clients every 2 MB

    async def scenario() -> None:
        with RedisServer(save='""', **slow_to_load) as server:
            tier = await started(settings_of(server.address))
            async with Load(tier, reads_only=True) as load:
                server.cli_many([("SET", f"filler {at}", "x" * 100_000) for at in range(300)] + [("SAVE",)])
                server.restart(wait=False)
                await load.until(lambda: tier.client.node_pool.serving[0].reads.why == "loading", "the breaker to say that it loads")
                with pytest.raises(TierError) as refused:
                    await tier.get(new_key())
                assert (refused.value.reason, refused.value.why) == ("open", "loading")
                await load.until_more()
            await tier.close()

    uvloop.run(scenario())


def test_a_password_that_is_wrong_until_its_file_is_right(tmp_path: Path) -> None:
    secret = tmp_path / "password"
    secret.write_text("a-wrong-one\n")

    async def scenario() -> None:
        with RedisServer(password="the-right-one") as server:
            tier = await started(settings_of(server.address, password_file=str(secret)))
            await soon(lambda: not tier.available)
            with pytest.raises(TierError) as refused:
                await tier.get(new_key())
            assert (refused.value.reason, refused.value.why) == ("open", "refused")
            assert "WRONGPASS" in str(refused.value) and "a-wrong-one" not in str(refused.value)
            secret.write_text("the-right-one\n")
            async with Load(tier) as load:
                server.cli_many([("CONFIG", "SET", "requirepass", "another-one"), ("CLIENT", "KILL", "TYPE", "normal")])
                server.password = "another-one"
                await load.until(
                    lambda: tier.client.node_pool.serving[0].reads.why == "refused", "the breaker to say that we are locked out"
                )
                secret.write_text("another-one\n")
                await load.until_more()
            await tier.close()

    uvloop.run(scenario())


def test_calls_beyond_the_cap_are_refused_at_once_and_connections_are_few(server: RedisServer, link: SlowLink) -> None:
    async def scenario() -> None:
        tier = await started(settings_of(link.address, timeout=20.0))
        key = new_key()
        await tier.put(key, record(version(1)), LONG_MS)
        link.latency_s = 0.05
        answers = await asyncio.gather(*[tier.get(key) for _ in range(IN_FLIGHT_MAX + 50)], return_exceptions=True)
        busy = [answer for answer in answers if isinstance(answer, TierError)]
        assert len(busy) == 50 and {error.reason for error in busy} == {"busy"}
        assert answers.count(record(version(1))) == IN_FLIGHT_MAX
        for _ in range(5):
            await asyncio.gather(*[tier.get(key) for _ in range(100)])
        assert tier.client.in_flight == 0 and link.open_count <= CONNECTIONS_MAX
        assert tier.client.node_pool.serving[0].reads.state == CLOSED, "what we refuse says nothing about Redis"
        families = Families(CATALOGUE)
        tier_metrics(families, [tier])
        made = {metric.name: metric for metric in text_string_to_metric_families(families.text())}
        assert set(made) == set(METRICS)
        told = {sample.labels["reason"]: sample.value for sample in made["pilotfish_tier_errors"].samples}
        assert told == {"busy": 50}
        await tier.close()

    uvloop.run(scenario())


def test_a_call_that_is_cancelled_leaves_no_answer_to_the_next(server: RedisServer, link: SlowLink) -> None:
    """As in redis-py issues 2624 and 2665: an abandoned reply must not reach the next caller."""

    async def scenario() -> None:
        tier = await started(settings_of(link.address, timeout=20.0))
        keys = [new_key() for _ in range(BUSY_CONNECTION // 2)]  # few enough for one connection
        for at, key in enumerate(keys):
            await tier.put(key, record(version(1), b"%d" % at), LONG_MS)
        link.latency_s = 0.01
        for turn in range(20):
            calls = [asyncio.ensure_future(tier.get(key)) for key in keys]
            await asyncio.sleep((turn % 5) * 0.006)
            for call in calls[turn % 2 :: 2]:
                call.cancel()
            answers = await asyncio.gather(*calls, return_exceptions=True)
            for at, answer in enumerate(answers):
                assert isinstance(answer, asyncio.CancelledError) or answer == record(version(1), b"%d" % at)
        assert (link.accepted, tier.client.in_flight) == (1, 0), "and the connection is still the first"
        await tier.close()

    uvloop.run(scenario())


def test_close_ends_pending_calls(link: SlowLink) -> None:
    async def scenario() -> None:
        tier = await started(settings_of(link.address, timeout=20.0))
        await tier.get(new_key())
        link.stall()
        waiting = [asyncio.ensure_future(tier.get(new_key())) for _ in range(5)]
        await asyncio.sleep(0)
        await tier.close()
        assert {type(error) for error in await asyncio.gather(*waiting, return_exceptions=True)} == {TierError}
        with pytest.raises(TierError, match="closed"):
            await tier.get(new_key())
        assert not tier.available and len(asyncio.all_tasks()) == 1

    uvloop.run(scenario())
