"""Two regions with separate L2s and a shared L3: a write invalidates the other region's copy, even across partitions."""

import asyncio
from collections.abc import Iterator
from functools import partial
from random import Random

import pytest

from agent.cache.objects.coherence import Coherence
from agent.cache.objects.core.config import NamespaceConfig, ObjectsConfig
from agent.cache.objects.put_request import PutRequest
from agent.cache.objects.region_stream import READER_MS, StreamConsumer, StreamPublisher, StreamStats
from agent.cache.objects.service import ObjectService
from agent.cache.redis.tier import RedisTier, sweep
from tests.harness.net.slow_link import SlowLink
from tests.harness.redis.servers import RedisServer
from tests.harness.redis.tiers import settings
from tests.harness.wait import until

pytestmark = pytest.mark.xdist_group("redis tiers")
HORIZON_S = 2.0


class Region:
    """One agent of a region. l3: where it reaches the global tier."""

    def __init__(self, name: str, l2: RedisServer, l3: str, entries: int = 1000, agent: str = "1") -> None:
        timeout = {"timeout": 1.0}
        self.l2 = RedisTier("l2", settings(l2, **timeout))
        self.l3 = RedisTier("l3", settings(l2, nodes=(l3,), **timeout))
        config = ObjectsConfig(namespaces={"ttl": NamespaceConfig(coherence="ttl")})
        self.service = ObjectService(config, [self.l2, self.l3], name, f"{name}{agent}")
        self.stats = StreamStats()
        coherence = self.coherence = Coherence(self.service, None)
        coherence.publisher = StreamPublisher(name, self.l3.client, self.l3.names.stream, entries, self.stats)
        coherence.listener = StreamConsumer(
            name,
            f"{name}{agent}",
            self.l2.client,
            self.l3.client,
            self.l2.names.consumer_prefix,
            self.l3.names.stream,
            coherence.publisher,
            HORIZON_S,
            0.05,
            partial(coherence.apply_remote, self.l2),
            self._sweep,
            Random(1),
            self.stats,
        )
        for tier in (self.l2, self.l3):
            tier.start()
        coherence.start()

    async def _sweep(self) -> None:
        await sweep(self.l2, lambda key: self.coherence.swept(key.namespace))

    async def put(self, key: bytes, value: bytes, namespace: str = "n") -> None:
        await self.service.put(self.service.open(namespace), key, PutRequest(value))

    async def get(self, key: bytes, namespace: str = "n") -> bytes | None:
        """Read, bypassing the agent's memory."""
        self.service.invalidate(namespace, key)
        answer = await self.service.get(self.service.open(namespace), key)
        return answer.record.payload if answer.record is not None and answer.found else None

    @property
    def trusted(self) -> bool:
        return self.coherence.listener is not None and self.coherence.listener.trusted

    async def close(self) -> None:
        await self.coherence.close()
        await self.service.stop()
        await self.l2.close()
        await self.l3.close()


async def gets(region: Region, key: bytes, value: bytes | None) -> None:
    async with asyncio.timeout(60):
        while await region.get(key) != value:  # noqa: ASYNC110 - what is waited for is other code's
            await asyncio.sleep(0.01)


@pytest.fixture(scope="module")
def servers() -> Iterator[list[RedisServer]]:
    with RedisServer() as eu, RedisServer() as us, RedisServer() as l3:
        yield [eu, us, l3]


@pytest.fixture
def clean(servers: list[RedisServer]) -> list[RedisServer]:
    for server in servers:
        server.cli("FLUSHALL")
    return servers


def test_remote_region_write_invalidates_the_local_value(clean: list[RedisServer]) -> None:
    async def story() -> None:
        eu_l2, us_l2, l3 = clean
        eu, us = Region("eu", eu_l2, l3.address), Region("us", us_l2, l3.address)
        await until(lambda: eu.trusted and us.trusted, "both regions to read the stream")
        await us.put(b"k", b"1")
        await gets(eu, b"k", b"1")
        await us.put(b"k", b"2")
        await gets(eu, b"k", b"2")
        await eu.put(b"k", b"3")
        await gets(us, b"k", b"3")
        await eu.service.delete(eu.service.open("n"), b"k")
        await gets(us, b"k", None)
        await until(lambda: us.stats.applied == 2, "the region to have carried out what it heard")
        assert us.stats.gaps == eu.stats.gaps == 1  # the first poll
        length = l3.cli("XLEN", "pf:s")
        await eu.put(b"t", b"1", "ttl")
        assert l3.cli("XLEN", "pf:s") == length
        await eu.close()
        await us.close()

    asyncio.run(story())


@pytest.mark.slow
def test_partitioned_region_distrusts_its_cache_and_catches_up(clean: list[RedisServer]) -> None:
    async def story() -> None:
        eu_l2, us_l2, l3 = clean
        with SlowLink((l3.host, l3.port)) as link:
            eu, us = Region("eu", eu_l2, l3.address), Region("us", us_l2, link.address)
            await until(lambda: us.trusted, "the region to read the stream")
            await us.put(b"k", b"1")
            part = us.service.open("n")
            assert (await us.service.get(part, b"k")).layer == "l1"  # no tier sends invalidations here, so only local memory counts
            us.service.invalidate("n", b"k")
            assert (await us.service.get(part, b"k")).layer == "l2"
            link.refuse()
            link.cut()
            await until(lambda: not us.trusted, "the region to distrust what it has")
            await eu.put(b"k", b"2")
            us.service.invalidate("n", b"k")
            answer = await us.service.get(part, b"k")
            assert answer.layer in ("stale", "miss") and "l3" in answer.degraded
            link.accept()
            await gets(us, b"k", b"2")
            await until(lambda: us.trusted, "the region to trust again")
            assert us.stats.gaps == 1
            await us.close()
            await eu.close()

    asyncio.run(story())


@pytest.mark.slow
def test_stream_gap_flushes_only_shared_objects(clean: list[RedisServer]) -> None:
    async def story() -> None:
        eu_l2, us_l2, l3 = clean
        us = Region("us", us_l2, l3.address)
        await until(lambda: us.trusted, "the region to read the stream")
        await us.put(b"k", b"1")
        await us.put(b"t", b"1", "ttl")
        await until(lambda: us.stats.place, "a place")
        await us.close()
        eu = Region("eu", eu_l2, l3.address)
        await eu.put(b"k", b"2")
        l3.cli("XTRIM", "pf:s", "MAXLEN", "1")
        again = Region("us", us_l2, l3.address, agent="2")
        await until(lambda: again.stats.gaps == 1 and again.trusted, "the gap to be noticed and swept")
        names = us_l2.cli("KEYS", "pf:o:*")
        assert names == ["pf:o:ttl:{t}"]
        assert await again.get(b"k") == b"2"
        await again.close()
        await eu.close()

    asyncio.run(story())


@pytest.mark.slow
def test_another_agent_resumes_the_stream_after_reader_loss(clean: list[RedisServer]) -> None:
    async def story() -> None:
        eu_l2, us_l2, l3 = clean
        one = Region("us", us_l2, l3.address, agent="1")
        await until(lambda: one.stats.reading and one.trusted, "one to read")
        two, eu = Region("us", us_l2, l3.address, agent="2"), Region("eu", eu_l2, l3.address)
        await until(lambda: two.trusted, "the other to see that one reads")
        await two.put(b"k", b"1")
        await one.close()
        await eu.put(b"k", b"2")
        await gets(two, b"k", b"2")
        await until(lambda: two.stats.reading, f"the other to read after {READER_MS} ms")
        await until(lambda: two.stats.applied == 1 and two.trusted, "it to carry out what came meanwhile")
        assert two.stats.gaps == 0
        await two.close()
        await eu.close()

    asyncio.run(story())


def test_failed_publish_is_retried(clean: list[RedisServer]) -> None:
    async def story() -> None:
        eu_l2, us_l2, l3 = clean
        with SlowLink((l3.host, l3.port)) as link:
            eu, us = Region("eu", eu_l2, link.address), Region("us", us_l2, l3.address)
            await until(lambda: us.trusted and eu.trusted, "the regions to read the stream")
            await us.put(b"k", b"1")
            link.refuse()
            link.cut()
            for number in range(20):
                await eu.put(b"k", b"%d" % number)
            link.accept()
            await gets(us, b"k", b"19")
            await until(lambda: eu.stats.published_late, "the retry")
            assert us.stats.gaps == 1
            await us.close()
            await eu.close()

    asyncio.run(story())


def test_a_write_that_cannot_be_published_is_reported_as_degraded(clean: list[RedisServer]) -> None:
    async def story() -> None:
        eu_l2, _, l3 = clean
        l3.cli("SET", "pf:s", "not a stream")
        eu = Region("eu", eu_l2, l3.address)
        namespace = eu.service.open("n")

        async def is_reported() -> bool:
            result = await eu.service.delete(namespace, b"k")
            return (result.stored, result.degraded) == (("l2", "l3"), "l3 protocol")

        await until(is_reported, "a delete that both tiers take")
        await eu.close()

    asyncio.run(story())


def test_publish_overflow_collapses_into_one_entry(clean: list[RedisServer], monkeypatch: pytest.MonkeyPatch) -> None:
    """The affected keys are then unknown, so the other region drops all shared objects."""
    monkeypatch.setattr("agent.cache.objects.region_stream.WAITING_MAX", 4)
    keys = [b"k%d" % number for number in range(40)]

    async def story() -> None:
        eu_l2, us_l2, l3 = clean
        with SlowLink((l3.host, l3.port)) as link:
            eu, us = Region("eu", eu_l2, link.address), Region("us", us_l2, l3.address)
            await until(lambda: us.trusted and eu.trusted, "the regions to read the stream")
            for key in keys:
                await us.put(key, b"old")
            link.refuse()
            link.cut()
            for key in keys:
                await eu.put(key, b"new")
            link.accept()
            for key in keys:
                await gets(us, key, b"new")
            assert us.stats.gaps > 1
            await us.close()
            await eu.close()

    asyncio.run(story())
