"""Deleted and purged objects stay gone when Redis is unreachable, restarts or loses its bookkeeping, and when clocks differ."""

import asyncio
import time
from contextlib import contextmanager

import pytest

from agent.cache.redis import purge_ledger
from agent.cache.redis.config import TierConfig
from agent.cache.redis.interfaces import Purge
from agent.cache.redis.tier import RedisTier
from agent.core.clocks.hybrid import make
from pilotfish import Sidecar
from tests.harness.agent import AgentProcess
from tests.harness.net.slow_link import SlowLink
from tests.harness.process.wallclock import COMPILER, WallClocks
from tests.harness.redis.servers import RedisServer
from tests.harness.shared_cache.agents import with_tiers
from tests.harness.wait import wait_until


@pytest.fixture(scope="module")
def redis():
    with RedisServer() as server:
        yield server


def agent_on(redis, wrapper=()):
    objects = {"default": {"data_type": "session"}, "namespaces": {"lenient": {"data_type": "session", "stale": "60s"}}}
    return AgentProcess(
        {"api": {"listen": "127.0.0.1:0"}, "tiers": {"l2": {"nodes": [redis.address], "timeout": "5s"}}, "objects": objects},
        wrapper=wrapper,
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


@contextmanager
def sessions_on(redis, wrapper=()):
    with agent_on(redis, wrapper) as agent, Sidecar(with_tiers(agent).addresses["api"][0]) as client:
        yield client.objects.namespace("sessions")


@pytest.mark.slow
def test_a_snapshot_revives_nothing_and_is_swept_only_once():
    with RedisServer() as redis:
        with sessions_on(redis) as sessions:
            sessions.put("deleted", "logged in")
            sessions.put("purged", "logged in", tags=["user"])
            redis.cli("SET", "another program's", "kept")
            redis.cli("SAVE")
            sessions.delete("deleted")
            sessions.purge("user")
        redis.restart()
        assert len(redis.cli("KEYS", "pf:o:*")) == 2
        with sessions_on(redis) as sessions:
            assert sessions.get_many(["deleted", "purged"]) == {}
            sessions.put("new", "logged in")
        with sessions_on(redis) as sessions:
            assert sessions.get("new").value == "logged in"
        assert redis.cli("GET", "another program's") == "kept"


@pytest.mark.slow
@pytest.mark.parametrize("later", ["put", "delete"])
def test_a_queued_write_does_not_replace_a_later_one_after_a_restart(later):
    with (
        RedisServer() as redis,
        SlowLink((redis.host, redis.port)) as link,
        agent_on(link) as agent,
        Sidecar(with_tiers(agent).addresses["api"][0]) as cut_off,
    ):
        link.refuse()
        for key in ("replaced", "untouched"):
            cut_off.objects.namespace("sessions").put(key, "earlier")
        assert agent.metric("pilotfish_object_queued") == 2
        with sessions_on(redis) as sessions:
            sessions.put("replaced", "later") if later == "put" else sessions.delete("replaced")
        redis.cli("SAVE")
        redis.restart()
        link.accept()
        wait_until(lambda: agent.metric("pilotfish_object_queued") == 0, "the queue to drain")
        with sessions_on(redis) as sessions:
            assert sessions.get("replaced") is None
            assert sessions.get("untouched").value == "earlier"
            assert sessions.get_or_load("replaced", lambda: "loaded") == "loaded"
            assert sessions.get("replaced").value == "loaded"


@pytest.mark.slow
def test_a_snapshot_does_not_confirm_the_copy_of_an_agent_that_missed_a_delete():
    with (
        RedisServer() as redis,
        SlowLink((redis.host, redis.port)) as link,
        agent_on(link) as agent,
        Sidecar(with_tiers(agent).addresses["api"][0]) as cut_off,
    ):
        cut_off.objects.namespace("sessions").put("deleted", "logged in")
        redis.cli("SAVE")
        link.refuse()
        with sessions_on(redis) as sessions:
            sessions.delete("deleted")
            redis.restart()
        wait_until(lambda: cut_off.objects.namespace("sessions").get("deleted") is None, "the copy to pass its horizon")
        link.accept()
        wait_until(lambda: not cut_off.objects.namespace("sessions").put("other", 1).degraded, "Redis to be back")
        assert cut_off.objects.namespace("sessions").get("deleted") is None


@pytest.mark.slow
@pytest.mark.skipif(not COMPILER, reason="needs a C compiler")
@pytest.mark.parametrize(("writer_s", "purger_s"), [(60, 0), (0, -60)], ids=["the writer is ahead", "the purger is behind"])
def test_a_purge_covers_earlier_writes_whatever_the_clocks(tmp_path, writer_s, purger_s):
    clocks = WallClocks(tmp_path)
    wrappers = clocks.wrapper("writer"), clocks.wrapper("purger")
    clocks.jump("writer", writer_s)
    clocks.jump("purger", purger_s)
    with RedisServer() as redis, sessions_on(redis, wrappers[0]) as writer, sessions_on(redis, wrappers[1]) as purger:
        writer.put("purged", "logged in", tags=["user"])
        writer.put("kept", "logged in")
        purger.purge("user")
        assert purger.get_many(["purged", "kept"]).keys() == {b"kept"}
        assert purger.get_or_load("purged", lambda: "loaded", tags=["user"]) == "loaded"
        assert purger.get("purged").value == "loaded"


@pytest.mark.slow
@pytest.mark.skipif(not COMPILER, reason="needs a C compiler")
def test_a_purge_covers_a_load_whose_clock_is_ahead(tmp_path):
    clocks = WallClocks(tmp_path)
    wrapper = clocks.wrapper("loader")
    clocks.jump("loader", 60)
    with RedisServer() as redis, sessions_on(redis, wrapper) as loader, sessions_on(redis) as purger:

        def load():
            purger.purge("user")
            return "logged in"

        assert loader.get_or_load("purged", load, tags=["user"]) == "logged in"
        assert purger.get("purged") is None
        with sessions_on(redis) as later:
            assert later.get("purged") is None
        wait_until(lambda: loader.get("purged") is None, "the purge to reach the loader")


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
