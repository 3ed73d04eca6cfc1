"""Objects over a Redis that is far away, paused, full or busy with purges."""

import asyncio
import time
from contextlib import contextmanager

import pytest

from agent.cache.redis.interfaces import Purge
from agent.cache.redis.purge_ledger import LOG_ENTRIES_MAX
from agent.cache.redis.purge_log import PurgeWriter
from agent.core.clocks.hybrid import COUNTER_MAX, make
from pilotfish import Sidecar
from tests.harness.faults.injection import paused, refusing, stalled
from tests.harness.net.slow_link import SlowLink
from tests.harness.objects.agents import ObjectAgent
from tests.harness.redis.servers import GROUP, RedisSentinel, RedisServer
from tests.harness.redis.tiers import settings, started
from tests.harness.shared_cache.agents import with_tiers
from tests.harness.wait import wait_until


def patient(server):
    return {"nodes": [server.address], "timeout": "5s", "connect_timeout": "5s"}


@contextmanager
def objects_at(objects=None, **tiers):
    config = {"agent": {"region": "eu"}, "api": {"listen": "127.0.0.1:0"}, "objects": objects or {}, "tiers": tiers}
    with ObjectAgent(config) as agent, Sidecar(with_tiers(agent).api, timeout_s=60) as sidecar:
        yield agent, sidecar.objects.namespace("rows")


def layers(rows, keys):
    found = rows.get_many(keys)
    return {found[key.encode()].layer if key.encode() in found else "miss" for key in keys}


def calls(server, command):
    stats = server.info("commandstats").get(f"cmdstat_{command}", "calls=0")
    return int(stats.split(",")[0].removeprefix("calls="))


def test_a_purge_looks_up_no_tag_that_an_agent_holds():
    with RedisServer() as redis, objects_at(l2=patient(redis)) as (_, holder), objects_at(l2=patient(redis)) as (_, purger):
        keys = [str(number) for number in range(50)]
        assert holder.get("0") is None
        for key in keys:
            holder.put(key, "v", tags=[f"user-{key}"])
        wait_until(lambda: layers(holder, keys) == {"l1"}, "copies in memory")
        tracked = dict(holder.get_many(keys))
        lookups = calls(redis, "zmscore")
        purger.purge("user-7")
        wait_until(lambda: holder.get("7") is None, "the purge")
        assert holder.get_many(keys).keys() == tracked.keys() - {b"7"}
        assert calls(redis, "zmscore") - lookups <= 1  # for the purged record itself


@pytest.mark.slow
def test_an_agent_that_falls_behind_the_log_still_applies_every_purge():
    ttl_only = {"default": {"coherence": "ttl"}}
    with RedisServer() as redis, SlowLink((redis.host, redis.port)) as link, objects_at(ttl_only, l2=patient(link)) as (_, holder):
        assert holder.get("purged") is None
        for key in ("purged", "kept"):
            holder.put(key, "v", tags=[key])
        with refusing(link):
            asyncio.run(purge_many(redis, ["purged", *map(str, range(LOG_ENTRIES_MAX))]))
        wait_until(lambda: holder.get("purged") is None, "the trimmed purge")
        assert holder.get("kept").value == "v"


async def purge_many(redis, tags):
    tier = await started(settings(redis))
    writer = PurgeWriter(tier, 3_600_000)
    for tag in tags:
        writer.add("rows", Purge(tag, make(int(time.time() * 1000), COUNTER_MAX)))
    assert await writer.drain(60) == 0
    await tier.close()


@pytest.mark.parametrize("way", ["put", "delete", "purge"])
def test_a_full_server_takes_invalidations(way):
    with RedisServer() as redis, objects_at(l2=patient(redis)) as (agent, writer), objects_at(l2=patient(redis)) as (_, reader):
        writer.put("k", "old", tags=["t"])
        assert reader.get("k").value == "old"
        redis.fill()
        wait_until(lambda: writer.put("other", 1).degraded and not agent.status()["tiers"][0]["writable"], "the write breaker to open")
        if way == "put":
            assert writer.put("k", "new").degraded
        elif way == "delete":
            assert not writer.delete("k").degraded
        else:
            writer.purge("t")
        wait_until(lambda: reader.get("k") is None, "the old value to go")
        redis.empty_out()
        if way == "put":
            assert wait_until(lambda: reader.get("k"), "the queued value").value == "new"


def test_redis_forgets_the_absent_keys_that_were_read():
    with RedisServer() as redis, objects_at(l2=patient(redis)) as (_, rows):
        rows.put("held", 1)
        wait_until(lambda: rows.get("held").layer == "l1", "a tracked copy")
        assert not rows.get_many(str(number) for number in range(2000))
        assert rows.get("single") is None
        wait_until(lambda: redis.info("stats")["tracking_total_keys"] == "2", "only the copy and the purge log to be tracked")
        wait_until(lambda: rows.get("held").layer == "l1", "the copy to be served still")
        wait_until(lambda: redis.cli("KEYS", "pf:o:*") == ["pf:o:rows:{held}"], "no key to remain")


def test_reading_absent_keys_replicates_nothing():
    with RedisServer(appendonly="yes", appendfsync="always") as redis, objects_at(l2=patient(redis)) as (_, rows):
        size = redis.info("persistence")["aof_current_size"]
        assert not rows.get_many(str(number) for number in range(200))
        wait_until(lambda: calls(redis, "del") >= 400, "the keys to be untracked")
        assert redis.info("persistence")["aof_current_size"] == size


def test_a_full_server_forgets_absent_keys_too():
    with RedisServer() as redis, objects_at(l2=patient(redis)) as (agent, rows):
        redis.fill()
        wait_until(lambda: rows.put("other", 1).degraded and not agent.status()["tiers"][0]["writable"], "the write breaker to open")
        assert not rows.get_many(str(number) for number in range(200))
        wait_until(lambda: redis.info("stats")["tracking_total_keys"] == "1", "only the purge log to be tracked")


def test_leases_and_purges_work_where_scripts_cannot_read_the_time():
    with (
        RedisServer(rename_command='TIME ""') as redis,
        objects_at(l2=patient(redis)) as (agent, rows),
        objects_at(l2=patient(redis)) as (_, others_rows),
    ):
        lease = agent.ask("GET", "/v1/objects/rows/loading?lease=1m")
        assert lease.header("pilotfish-fill") and not lease.header("pilotfish-degraded")
        rows.put("k", "old", tags=["t"])
        assert others_rows.get("k").value == "old"
        assert agent.ask("DELETE", "/v1/objects/rows?tag=t").header("pilotfish-degraded") is None
        wait_until(lambda: others_rows.get("k") is None, "the purge")


@pytest.mark.slow
def test_a_pause_within_the_horizon_causes_no_load():
    """The horizon is longer than the default only so that a stalled machine cannot outlast it."""
    with RedisServer() as redis, objects_at({"coherence": {"horizon": "5m"}}, l2={"nodes": [redis.address]}) as (agent, rows):
        keys = [str(number) for number in range(50)]
        rows.put_many(dict.fromkeys(keys, "cached"))
        wait_until(lambda: layers(rows, keys) == {"l1"} and not agent.status()["tiers"][0]["queued"], "copies in memory")
        wait_until(lambda: layers(rows, keys) == {"l1"}, "tracked copies")
        with paused(redis.pid):
            wait_until(lambda: not agent.status()["tiers"][0]["available"], "the breaker to open")
            assert {rows.get_or_load(key, lambda: "loaded") for key in keys} == {"cached"}


@pytest.mark.slow
@pytest.mark.parametrize("round_trip_s", [0.08, 0.25])
def test_default_timeouts_reach_a_distant_l3_and_near_reads_do_not_wait_for_it(round_trip_s):
    regions = {"coherence": {"region_horizon": "5m"}}
    with RedisServer() as l2, RedisServer() as l3, SlowLink((l3.host, l3.port), round_trip_s / 2) as link:
        tiers = {"l2": patient(l2), "l3": {"nodes": [link.address]}}
        with objects_at(regions, **tiers) as (first, writer), objects_at(regions, **tiers) as (second, reader):
            wait_until(lambda: all(agent.metric("pilotfish_object_region_trusted") for agent in (first, second)), "the stream")
            wait_until(lambda: writer.put("k", "v", tags=["t"]).stored == ("l1", "l2", "l3"), "a write to both tiers")
            with stalled(link):
                for _ in range(2):
                    reply = second.ask("GET", "/v1/objects/rows/k")
                    assert (reply.body, reply.header("pilotfish-degraded")) == (b'"v"', None)
            assert reader.get("k").value == "v"


@pytest.mark.slow
def test_a_planned_failover_is_noticed_without_polling_and_with_the_urls_password():
    with RedisSentinel(sentinels=1, password="secret", sentinel_password="secret") as group:
        nodes = [f"redis://:secret@{address}" for address in group.addresses]
        tier = {"mode": "sentinel", "master": GROUP, "nodes": nodes, "refresh": "1h", "timeout": "5s"}
        with objects_at(l2=tier) as (agent, rows):
            rows.put("k", "v")
            former, successor = group.servers
            group.sentinels[0].cli("SENTINEL", "FAILOVER", GROUP)
            wait_until(lambda: group.primary is successor, "the promotion")
            # Sentinel would demote the former primary after some seconds, which also makes the agent look again.
            former.cli("ACL", "SETUSER", "default", "-slaveof", "-replicaof", "-multi", "-client|kill")
            wait_until(lambda: successor.address in str(agent.get("/status")["tiers"]), "the agent to use the new primary")
            assert rows.delete("k").stored == ("l2",)
