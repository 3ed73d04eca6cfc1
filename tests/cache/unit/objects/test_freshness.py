"""A value is fresh only if nothing has invalidated it since its load began, and waiting for a load is never slower than loading."""

import asyncio

import pytest

from agent.cache.http.purge_watermarks import FLOORS_MAX
from agent.cache.objects import write_behind
from agent.cache.objects.core.config import NamespaceConfig
from agent.cache.objects.core.guards import Guard, Guards, TrackingToken
from agent.cache.objects.interfaces import Refused
from agent.cache.objects.peer_store import PeerObjectStore
from agent.cache.redis import purge_log
from agent.cache.redis.interfaces import Key
from tests.cache.unit.objects.test_coherence import Fleet
from tests.cache.unit.objects.test_service_consistency import NoWarrants
from tests.harness.objects.services import PutRequest, space

MISS = ("miss", None)


def lease(rig, agent, key=b"k", **how):
    return rig.run(agent.get_or_lease(agent.open("n"), key, wait_s=0.0, **how))


def invalidate(rig, agent, way):
    namespace = agent.open("n")
    if way == "put":
        rig.put(agent, b"k", b"new")
    else:
        rig.run(agent.delete(namespace, b"k") if way == "delete" else agent.purge(namespace, b"t" if way == "tag" else b""))


@pytest.mark.parametrize("way", ["put", "delete", "tag", "all"])
def test_gossip_voids_a_load_in_progress(make, way):
    fleet = Fleet(make(l2=False, l3=False), "ab")
    rig, loader = fleet.rig, fleet.rig.agent("a")
    token = lease(rig, loader).token
    rig.now += 1
    invalidate(rig, rig.agent("b"), way)
    fleet.settle()
    with pytest.raises(Refused, match="not stored"):
        rig.put(loader, b"k", b"old", token=token, tags=(b"t",))
    assert rig.put(loader, b"k", b"new", token=lease(rig, loader).token, tags=(b"t",)).stored == ("l1",)


@pytest.mark.parametrize("way", ["put", "delete", "tag", "all"])
def test_an_invalidation_outranks_a_fill_that_was_stored_before_it_arrived(make, way):
    rig = make()
    loader, far = rig.agent("a"), rig.agent("far", "us")
    token = lease(rig, loader).token
    rig.now += 1
    invalidate(rig, far, way)
    rig.now += 1
    rig.put(loader, b"k", b"old", token=token, tags=(b"t",))
    rig.follow_purges(loader)
    for agent in (loader, far, rig.agent("later")):
        assert rig.get(agent, b"k")[1] != b"old"


def test_a_peers_copy_from_before_a_delete_is_refused(make):
    fleet = Fleet(make(l2=False, l3=False), "ab")
    rig, lagging = fleet.rig, fleet.rig.agent("lagging")
    rig.put(lagging, b"k", b"old")
    rig.now += 1
    space(rig, "b")
    invalidate(rig, rig.agent("a"), "delete")
    fleet.settle()
    for name in "ab":
        PeerObjectStore(rig.agent(name)).take(b"n\0k", lagging.held("n", b"k"), 0.0)
        assert rig.get(rig.agent(name), b"k") == MISS


def test_a_purge_holds_after_more_tags_than_an_agent_remembers(make):
    rig = make(l3=False)
    a, b = rig.agent("a"), rig.agent("b")
    assert rig.get(b, b"k") == MISS
    rig.now += 10
    rig.put(a, b"k", b"old", tags=(b"t",))
    rig.put(a, b"kept", b"v", tags=(b"u",))
    invalidate(rig, a, "tag")
    rig.follow_purges(b)
    for number in range(FLOORS_MAX + 1):
        b.store.purge(space(rig, "b"), b"%d" % number, a.writer.stamp())
    assert b"t" not in space(rig, "b").purges.named
    assert [rig.get(b, b"k"), rig.get(b, b"kept")] == [MISS, ("l2", b"v")]


def test_a_later_agent_honours_a_purge_that_no_agent_of_its_region_saw(make):
    rig = make(default=NamespaceConfig(data_type="static"))
    rig.put(rig.agent("gone", "us"), b"k", b"old", tags=(b"t",))
    rig.now += 1
    invalidate(rig, rig.agent("a"), "tag")
    assert rig.get(rig.agent("later", "us"), b"k") == MISS
    rig.l3.failing = "gone"
    assert rig.get(rig.agent("last", "us"), b"k") == MISS


@pytest.mark.parametrize("way", ["put", "delete"])
@pytest.mark.parametrize("tombstones_max", [100, 2])
def test_a_full_queue_keeps_every_invalidation(make, monkeypatch, way, tombstones_max):
    monkeypatch.setattr(write_behind, "TOMBSTONES_MAX", tombstones_max)
    monkeypatch.setattr(write_behind, "ENTRIES_MAX", 3)
    rig = make(l3=False)
    a, tier = rig.agent("a"), rig.l2["eu"]
    rig.put(a, b"k", b"old")
    rig.put(a, b"k", b"unrelated", "other")
    tier.failing = "gone"
    for number in range(10):
        rig.put(a, b"%d" % number, b"v")
        if number == 5:
            invalidate(rig, a, way)
    tier.failing = None
    assert rig.run(a.drain(30)) == 0
    assert rig.get(rig.agent("b"), b"k")[1] != b"old"
    assert rig.get(rig.agent("b"), b"k", "other") == ("l2", b"unrelated")


def test_a_queued_put_that_expires_still_replaces_the_old_value(make):
    rig = make(l3=False)
    a, tier = rig.agent("a"), rig.l2["eu"]
    rig.put(a, b"k", b"old")
    tier.failing = "gone"
    rig.put(a, b"k", b"new", ttl_s=0.001)
    rig.run(asyncio.sleep(0.02))
    tier.failing = None
    assert rig.run(a.drain(30)) == 0
    assert rig.get(rig.agent("b"), b"k") == MISS


def test_too_many_unsent_purges_become_one(make, monkeypatch):
    monkeypatch.setattr(purge_log, "PENDING_MAX", 3)
    rig = make(l3=False)
    a, tier = rig.agent("a"), rig.l2["eu"]
    rig.put(a, b"k", b"old", tags=(b"0",))
    tier.failing = "gone"
    for number in range(5):
        rig.run(a.purge(space(rig), b"%d" % number))
    tier.failing = None
    assert rig.run(a.drain(30)) == 0
    assert rig.get(rig.agent("b"), b"k") == MISS


@pytest.mark.parametrize("way", ["put", "delete", "tag"])
def test_invalidations_are_repeated_after_a_failover(make, way):
    rig = make(l3=False)
    a, tier = rig.agent("a"), rig.l2["eu"]
    rig.put(a, b"k", b"old", tags=(b"t",))
    replicated = rig.run(tier.get(Key("n", b"k")))
    invalidate(rig, a, way)
    tier.set_raw(Key("n", b"k"), replicated)
    tier.forget_purges()

    async def fail_over():
        for callback in tier.failover_callbacks:
            callback()
        return await a.drain(30)

    assert rig.run(fail_over()) == 0
    assert rig.get(rig.agent("b"), b"k") == MISS


@pytest.mark.parametrize(("events", "confirmed_at"), [("", 5.0), ("lose", 5.0), ("flush", float("-inf")), ("flush lose", float("-inf"))])
def test_a_closed_connection_still_vouches_for_the_time_before_its_last_heartbeat(events, confirmed_at):
    guards, guard = Guards(2.0), Guard("redis")
    guards.confirm(guard, 5.0)
    token = TrackingToken(guard, guard.epoch)
    for event in events.split():
        getattr(guards, event)(guard)
    assert guards.confirmed_at(token) == confirmed_at


def test_moving_an_object_to_another_region_removes_the_writers_copy(make):
    rig = make()
    rig.put(rig.agent("a"), b"k", b"old")
    rig.put(rig.agent("a"), b"k", b"new", affinity="us")
    assert rig.get(rig.agent("b"), b"k") == ("l3", b"new")


def test_making_an_object_local_removes_its_shared_version(make):
    rig = make()
    rig.put(rig.agent("a"), b"k", b"old")
    rig.put(rig.agent("a"), b"k", b"new", affinity="local")
    assert [rig.get(rig.agent("b"), b"k"), rig.get(rig.agent("far", "us"), b"k")] == [("l2", b"new"), MISS]


def test_the_session_type_keeps_an_object_in_its_region(make):
    rig = make()
    assert rig.put(rig.agent("a"), b"k", b"v", data_type="session").stored == ("l1", "l2")
    assert rig.get(rig.agent("far", "us"), b"k") == MISS


def test_no_caller_gets_a_deleted_copy_during_another_callers_lookup(make, monkeypatch):
    rig = make(l3=False, default=NamespaceConfig(data_type="user_profile"))
    a, tier = rig.agent("a"), rig.l2["eu"]
    a.warrants = NoWarrants()
    rig.put(a, b"k", b"old")
    rig.now += 10
    invalidate(rig, rig.agent("b"), "delete")
    get_or_lease = tier.get_or_lease

    async def slow(*args, **named):
        await asyncio.sleep(0.01)
        return await get_or_lease(*args, **named)

    monkeypatch.setattr(tier, "get_or_lease", slow)
    callers = [rig.do(a.get_or_lease(space(rig), b"k", wait_s=0.0)) for _ in range(5)]
    assert [rig.run(caller).record for caller in callers] == [None] * 5


def test_a_caller_can_wait_for_the_load_instead_of_taking_a_stale_value(make):
    rig = make(l3=False, default=NamespaceConfig(ttl=1, stale=60))
    a = rig.agent("a")
    rig.put(a, b"k", b"old")
    rig.now += 10
    first = lease(rig, a, fresh=True)
    assert first.token and first.record is None
    waiter = rig.do(a.get_or_lease(space(rig), b"k", fresh=True))
    rig.put(a, b"k", b"new", token=first.token)
    assert rig.run(waiter).record.payload == b"new"


@pytest.mark.parametrize("ending", ["release", "void", "zero ttl"])
@pytest.mark.parametrize("tiers", [False, True])
def test_waiters_of_an_uncacheable_load_are_released_together(make, tiers, ending):
    rig = make(l2=tiers, l3=False)
    a = rig.agent("a")
    token = lease(rig, a).token
    waiters = [rig.do(a.get_or_lease(space(rig), b"k", lease_s=600, wait_s=600)) for _ in range(20)]
    if ending == "release":
        rig.run(a.release(space(rig), b"k", token))
    elif ending == "void":
        invalidate(rig, a, "tag")
        with pytest.raises(Refused):
            rig.run(a.put(space(rig), b"k", PutRequest(b"v", tags=(b"t",), token=token)))
    else:
        rig.put(a, b"k", b"v", token=token, ttl_s=0.0)
    results = rig.run(asyncio.wait_for(_all(waiters), 60))
    assert not any(result.found for result in results)
    assert sum(result.token != 0 for result in results) == 1


def test_waiters_at_other_agents_wait_for_one_successor_at_most(make):
    rig = make(l3=False)
    agents = [rig.agent(str(number)) for number in range(12)]
    loads = []

    async def call(agent):
        namespace = agent.open("n")
        result = await agent.get_or_lease(namespace, b"k", lease_s=600, wait_s=600)
        if result.token:
            loads.append(agent)
            await asyncio.sleep(0.3)
            await agent.release(namespace, b"k", result.token)

    rig.run(_all(call(agent) for agent in agents for _ in range(3)))
    assert len(loads) < len(agents) // 2


async def _all(awaitables):
    return await asyncio.gather(*awaitables)
