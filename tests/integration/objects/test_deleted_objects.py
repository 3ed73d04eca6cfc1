"""Deleted and purged objects stay gone when Redis is unreachable or loses its bookkeeping."""

import asyncio
import time

import pytest

from agent.core.clocks.hybrid import make
from agent.runtime.redis import purge_ledger
from agent.runtime.redis.config import TierConfig
from agent.runtime.redis.interfaces import Purge
from agent.runtime.redis.tier import RedisTier
from pilotfish import Sidecar
from tests.harness.agent import AgentProcess
from tests.harness.redis.servers import RedisServer
from tests.harness.shared_cache.agents import with_tiers
from tests.harness.wait import wait_until


@pytest.fixture(scope="module")
def redis():
    with RedisServer() as server:
        yield server


def agent_on(redis):
    objects = {"default": {"data_type": "session"}, "namespaces": {"lenient": {"data_type": "session", "stale": "60s"}}}
    return AgentProcess(
        {"api": {"listen": "127.0.0.1:0"}, "tiers": {"l2": {"nodes": [redis.address], "timeout": "5s"}}, "objects": objects}
    )


@pytest.fixture(scope="module")
def sidecar(redis):
    with agent_on(redis) as agent, Sidecar(with_tiers(agent).addresses["api"][0]) as client:
        yield client


@pytest.mark.parametrize("namespace", ["strict", "lenient"])
@pytest.mark.parametrize("loss", ["tombstone expired", "flushed"])
def test_a_copy_that_redis_no_longer_has_is_a_miss(redis, sidecar, namespace, loss):
    sessions = sidecar.objects.namespace(namespace)
    for key in "ab":
        sessions.put(key, "logged in")  # Redis does not track the writer's copy
    if loss == "flushed":
        redis.cli("FLUSHALL")
    else:
        redis.cli("DEL", *redis.cli("KEYS", "pf:o:*"))
    assert sessions.get("a") is None
    assert sessions.get_or_load("b", lambda: "loaded") == "loaded"


@pytest.mark.slow
def test_without_redis_only_objects_with_a_stale_period_are_served():
    with RedisServer() as redis, agent_on(redis) as agent, Sidecar(with_tiers(agent).addresses["api"][0]) as client:
        strict, lenient = client.objects.namespace("strict"), client.objects.namespace("lenient")
        for sessions in (strict, lenient):
            sessions.put("a", "logged in")
            assert sessions.get("a") is not None
        redis.kill()
        wait_until(lambda: strict.get("a") is None, "a miss")
        assert strict.get_or_load("a", lambda: "loaded") == "loaded"
        assert lenient.get("a") is not None


def test_the_ledger_covers_evicted_stamps_even_when_trimmed(redis, monkeypatch):
    monkeypatch.setattr(purge_ledger, "ENTRIES_MAX", 6)
    now_ms = int(time.time() * 1000)
    purges = {tag: make(now_ms + at, 0xFFFF) for at, tag in enumerate(["", *"abcdefgh"])}

    async def stamps_after_eviction():
        tier = RedisTier("l2", TierConfig(nodes=(redis.address,), timeout=10, connect_timeout=10))
        tier.start()
        try:
            for tag, stamp in purges.items():
                await tier.append_purges("n", [Purge(tag, stamp)], 600_000)
            redis.cli("DEL", *redis.cli("KEYS", "pf:t:*"))
            await tier.append_purges("n", [Purge("h", purges["a"])], 600_000)  # a delayed retry
            return (await tier.last_purges("n", list(purges))).stamps
        finally:
            await tier.close()

    assert asyncio.run(stamps_after_eviction()) == [purges[tag] for tag in ["", *"eeeeefgh"]]
    assert redis.cli("ZCOUNT", "pf:p:{n}", 0, "+inf") == 3
