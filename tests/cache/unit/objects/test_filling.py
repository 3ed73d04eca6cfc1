"""Fill leases: one agent loads a missing object, and another takes over if it fails."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from agent.cache.objects.core.config import NamespaceConfig
from agent.cache.objects.filling import WAITERS_MAX
from agent.cache.objects.interfaces import Refused
from agent.cache.objects.service import ObjectService
from tests.harness.objects.services import ObjectsRig, PutRequest, space

Make = Callable[..., ObjectsRig]


def ask(rig: ObjectsRig, agent: ObjectService, wait_s: float = 0.0, **how: Any) -> Any:
    return rig.run(agent.get_or_lease(agent.open("n"), b"k", wait_s=wait_s, **how))


@pytest.mark.parametrize("tiers", [False, True])
def test_one_caller_per_agent_loads(make: Make, tiers: bool) -> None:
    rig = make(l2=tiers, l3=False)
    a = rig.agent()
    first = ask(rig, a)
    assert first.token and first.layer == "miss"
    over = ask(rig, a)
    assert over.token == 0 and over.layer == "miss" and 0 < over.left_ms <= 10_000
    waiting = [rig.do(a.get_or_lease(space(rig), b"k", wait_s=5.0)) for _ in range(10)]
    assert a.filler.waiting == 10
    rig.put(a, b"k", b"v", token=first.token)
    assert {rig.run(each).layer for each in waiting} == {"l1"}
    assert a.stats.fills == 1 and a.stats.waits == 10 and a.filler.waiting == 0


def test_only_one_agent_loads(make: Make) -> None:
    rig = make(l3=False)
    agents = [rig.agent(str(number)) for number in range(5)]
    waiting = [rig.do(agent.get_or_lease(agent.open("n"), b"k", wait_s=5.0)) for agent in agents for _ in range(20)]
    tokens = [each.result().token for each in waiting if each.done()]
    assert len(tokens) == 1
    holder = next(agent for agent in agents if agent.leases.holds(b"n\0k", tokens[0], agent.loop.time()))
    rig.put(holder, b"k", b"v", token=tokens[0])
    found = [rig.run(each) for each in waiting]
    assert sum(answer.token != 0 for answer in found) == 1
    assert {answer.record.payload for answer in found if answer.record is not None} == {b"v"}
    assert sum(agent.stats.fills for agent in agents) == 1


def test_the_next_loads_when_the_first_gives_up_or_dies(make: Make) -> None:
    rig = make(l3=False)
    a, b = rig.agent("a"), rig.agent("b")
    first = ask(rig, a)
    waiting = rig.do(b.get_or_lease(space(rig, "b"), b"k", wait_s=5.0))
    assert not waiting.done()
    assert rig.run(a.release(space(rig), b"k", first.token))
    second = rig.run(waiting)
    assert second.token
    rig.now += 11  # the tier's lease is over: its holder died
    b.leases.give_up(b"n\0k", second.token)
    third = ask(rig, a)
    assert third.token
    with pytest.raises(Refused) as refused:
        rig.put(b, b"k", b"late", token=second.token)
    assert refused.value.code == "fill_void"
    rig.put(a, b"k", b"v", token=third.token)
    assert rig.get(b, b"k") == ("l2", b"v")


def test_concurrent_write_invalidates_the_lease(make: Make) -> None:
    for where in ("a", "b"):
        rig = make(l3=False)
        a, writer = rig.agent("a"), rig.agent(where)
        first = ask(rig, a)
        rig.put(writer, b"k", b"new")
        with pytest.raises(Refused) as refused:
            rig.put(a, b"k", b"read before", token=first.token)
        assert refused.value.code == "fill_void" and a.stats.fills_invalidated == 1
        assert rig.get(a, b"k")[1] == b"new"
        rig.run(writer.delete(writer.open("n"), b"k"))
        a.invalidate("n", b"k")
        second = ask(rig, a)
        assert second.token
        rig.run(writer.delete(writer.open("n"), b"k"))
        with pytest.raises(Refused):
            rig.put(a, b"k", b"read before", token=second.token)
        assert rig.get(a, b"k") == ("miss", None)


def test_a_load_ranks_above_the_tombstone_that_it_found(make: Make) -> None:
    rig = make(l3=False)
    a, b = rig.agent("a"), rig.agent("b")
    rig.now += 3600
    rig.put(b, b"k", b"v")
    rig.run(b.delete(space(rig, "b"), b"k"))
    rig.now -= 3600  # the other's clock was an hour ahead
    token = ask(rig, a).token
    rig.put(a, b"k", b"loaded", token=token)
    b.invalidate("n", b"k")
    assert rig.get(b, b"k") == ("l2", b"loaded")


@pytest.mark.parametrize("tiers", [False, True])
def test_stale_value_serves_everyone_but_the_loader(make: Make, tiers: bool) -> None:
    rig = make(l2=tiers, l3=False, default=NamespaceConfig(ttl=10, stale=60))
    a = rig.agent("a")
    rig.put(a, b"k", b"old")
    rig.now += 20
    first = ask(rig, a)
    assert first.token and first.layer == "stale" and first.record.payload == b"old"
    for agent in [a, rig.agent("b")] if tiers else [a]:
        other = ask(rig, agent, wait_s=5.0)
        assert other.token == 0 and other.layer == "stale" and other.record.payload == b"old" and other.left_ms > 0
    rig.put(a, b"k", b"new", token=first.token)
    assert rig.get(a, b"k") == ("l1", b"new")


def test_fresh_value_can_be_reloaded(make: Make) -> None:
    for tiers in (False, True):
        rig = make(l2=tiers, l3=False)
        a = rig.agent("a")
        rig.put(a, b"k", b"old")
        first = ask(rig, a, refresh=True)
        assert first.token and first.record.payload == b"old"
        assert not ask(rig, a, refresh=True).token
        rig.put(a, b"k", b"new", token=first.token)
        assert rig.get(a, b"k") == ("l1", b"new")


def test_a_tier_that_fails_lets_each_agent_load_for_itself(make: Make) -> None:
    rig = make(l3=False)
    a, b = rig.agent("a"), rig.agent("b")
    rig.l2["eu"].failing = "timeout"
    one, other = ask(rig, a), ask(rig, b)
    assert one.token and other.token and one.degraded == "l2 timeout"
    outcome = rig.put(a, b"k", b"v", token=one.token)
    assert outcome.stored == ("l1",) and outcome.degraded
    rig.l2["eu"].failing = None
    rig.put(b, b"k", b"w", token=other.token)  # its lease is local to its agent; the later load wins
    assert rig.run(a.drain(5.0)) == 0
    assert rig.get(rig.agent("c"), b"k") == ("l2", b"w")


def test_l3_hit_avoids_the_load_and_fills_l2(make: Make) -> None:
    rig = make()
    rig.put(rig.agent("a"), b"k", b"v")
    far = rig.agent("far", "us")
    answer = ask(rig, far)
    assert answer.layer == "l3" and not answer.token
    assert rig.get(rig.agent("far2", "us"), b"k") == ("l2", b"v")


def test_a_waiter_that_goes_away_leaves_nothing_behind(make: Make) -> None:
    rig = make(l3=False)
    a, b = rig.agent("a"), rig.agent("b")
    first = ask(rig, a)
    waiting = rig.do(b.get_or_lease(space(rig, "b"), b"k", wait_s=60.0))
    waiting.cancel()
    with pytest.raises(asyncio.CancelledError):
        rig.run(waiting)
    assert b.filler.waiting == 0 and len(b.leases) == 0
    assert rig.run(a.release(space(rig), b"k", first.token))
    assert ask(rig, b).token


def test_waiters_are_bounded(make: Make) -> None:
    rig = make(l2=False, l3=False)
    a = rig.agent()
    ask(rig, a)
    waiters = [a.loop.create_task(a.get_or_lease(space(rig), b"k", wait_s=60.0)) for _ in range(WAITERS_MAX)]
    assert ask(rig, a, wait_s=60.0).left_ms > 0
    assert a.filler.waiting == WAITERS_MAX
    for each in waiters:
        each.cancel()


def test_a_fill_without_a_lease_is_refused(make: Make) -> None:
    for tiers in (False, True):
        rig = make(l2=tiers, l3=False)
        with pytest.raises(Refused):
            rig.put(rig.agent(), b"k", b"v", token=7)
        assert rig.get(rig.agent(), b"k") == ("miss", None)


def test_put_request_defaults() -> None:
    put_request = PutRequest(b"v", ttl_s=1.0)
    assert put_request.ttl_s == 1.0 and put_request.token == 0 and put_request.expect is None


@pytest.mark.parametrize("tag", [b"t", b""])
def test_value_read_before_a_purge_is_not_stored(make: Make, tag: bytes) -> None:
    rig = make()
    agent = rig.agent()
    leased = ask(rig, agent)
    rig.now += 1.0
    rig.run(agent.purge(space(rig), tag))
    with pytest.raises(Refused) as refused:
        rig.put(agent, b"k", b"old", token=leased.token, tags=(b"t",))
    assert refused.value.code == "fill_void"
    assert rig.get(agent, b"k") == ("miss", None)
    rig.now += 1.0
    again = ask(rig, agent, wait_s=0.0)
    assert again.token  # the next caller gets the lease immediately
    rig.put(agent, b"k", b"new", token=again.token, tags=(b"t",))
    assert rig.get(agent, b"k") == ("l1", b"new")
