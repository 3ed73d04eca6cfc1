"""The object cache over in-memory tiers: read layers, write policies and tier failures."""

import asyncio
from collections.abc import Callable

import pytest

from agent.cache.objects import write_behind
from agent.cache.objects.codec import Zstd
from agent.cache.objects.core import record as records
from agent.cache.objects.core.config import NamespaceConfig
from agent.cache.objects.core.record import ZSTD
from agent.cache.objects.interfaces import Refused
from agent.cache.objects.reading import PROMOTE_AFTER
from agent.cache.objects.service import UNCONFIGURED_NAMESPACES_MAX
from agent.cache.redis.interfaces import Key
from tests.harness.objects.services import ObjectsRig, space

Make = Callable[..., ObjectsRig]


def test_local_cache_works_without_tiers(make: Make) -> None:
    rig = make(l2=False, l3=False, default=NamespaceConfig(ttl=10, stale=5))
    a = rig.agent()
    assert rig.get(a, b"k") == ("miss", None)
    outcome = rig.put(a, b"k", b"v")
    assert outcome.stored == ("l1",) and not outcome.degraded
    assert rig.get(a, b"k") == ("l1", b"v")
    rig.now += 12
    assert rig.get(a, b"k") == ("stale", b"v")
    rig.now += 5
    assert rig.get(a, b"k") == ("miss", None)
    rig.put(a, b"k", b"w", ttl_s=1000.0)
    rig.run(a.delete(space(rig), b"k"))
    assert rig.get(a, b"k") == ("miss", None)


def test_write_through_is_visible_across_regions(make: Make) -> None:
    rig = make()
    a, b, far = rig.agent("a"), rig.agent("b"), rig.agent("far", "us")
    assert rig.put(a, b"k", b"v").stored == ("l1", "l2", "l3")
    assert rig.get(b, b"k") == ("l2", b"v")
    assert rig.get(b, b"k") == ("l1", b"v")
    assert rig.get(far, b"k") == ("l3", b"v")
    assert rig.get(far, b"k") == ("l1", b"v")


def test_frequent_l3_hit_is_promoted_to_l2(make: Make) -> None:
    rig = make()
    rig.put(rig.agent("a"), b"k", b"v")
    one, two, three = (rig.agent(name, "us") for name in ("one", "two", "three"))
    assert rig.get(one, b"k")[0] == "l3"
    assert rig.get(two, b"k")[0] == "l3"
    one.invalidate("n", b"k")
    assert rig.get(one, b"k")[0] == "l3"  # its second time
    assert rig.get(three, b"k")[0] == "l2" and one.stats.promoted == 1


def test_popular_evicted_object_is_demoted_to_l2(make: Make) -> None:
    rig = make(size=64_000, policy="lru")
    rig.put(rig.agent("a"), b"k", bytes(20_000))
    one = rig.agent("one", "us")
    assert [rig.get(one, b"k")[0] for _ in range(4)] == ["l3", "l1", "l1", "l1"]
    for number in range(4):
        rig.put(one, b"%d" % number, bytes(20_000))
    assert one.stats.demoted == 1
    assert rig.get(rig.agent("two", "us"), b"k")[0] == "l2"


def test_write_behind_returns_immediately_and_coalesces(make: Make) -> None:
    rig = make(default=NamespaceConfig(write="behind", tiers=("l2", "l3")), behind_delay=0.5)
    a = rig.agent()
    for number in range(5):
        assert rig.put(a, b"k", b"%d" % number).stored == ("l1",)
    assert len(a.queues["l2"]) == 1 and a.queues["l2"].oldest_s >= 0.0
    assert rig.get(rig.agent("b"), b"k") == ("miss", None)
    assert rig.run(a.drain(2.0)) == 0
    rig.agent("b").invalidate("n", b"k")
    assert rig.get(rig.agent("b"), b"k") == ("l2", b"4")
    assert a.stats.writes_lost == 0


def test_write_behind_overflow_writes_through(make: Make, monkeypatch) -> None:
    monkeypatch.setattr(write_behind, "ENTRIES_MAX", 2)
    rig = make(default=NamespaceConfig(write="behind", tiers=("l2",)), behind_delay=60.0)
    a = rig.agent()
    for number in range(3):
        rig.put(a, b"%d" % number, b"v")
    assert len(a.queues["l2"]) == 2
    assert [rig.get(rig.agent("b"), b"%d" % number)[0] for number in range(3)] == ["miss", "miss", "l2"]


@pytest.mark.parametrize("is_queue_full", [False, True])
def test_write_behind_from_a_slow_clock_invalidates_the_earlier_value(make: Make, monkeypatch, is_queue_full: bool) -> None:
    monkeypatch.setattr(write_behind, "ENTRIES_MAX", 1)
    rig = make(default=NamespaceConfig(data_type="derived"), behind_delay=60.0)
    a, b = rig.agent("a"), rig.agent("b")
    rig.now += 2
    rig.put(a, b"k", b"old")
    rig.run(a.drain(2.0))
    rig.now -= 2
    if is_queue_full:
        rig.put(b, b"other", b"v")
    rig.put(b, b"k", b"new")
    rig.run(b.drain(2.0))
    assert rig.get(b, b"k") == (("l1", b"new") if is_queue_full else ("miss", None))
    assert rig.get(rig.agent("c"), b"k") == ("miss", None)
    rig.put(b, b"k", b"again")
    rig.run(b.drain(2.0))
    assert rig.get(rig.agent("d"), b"k") == ("l2", b"again")


def test_write_behind_spares_a_later_write_that_reached_the_tier_first(make: Make) -> None:
    rig = make(default=NamespaceConfig(data_type="derived"), behind_delay=60.0)
    a, b = rig.agent("a"), rig.agent("b")
    rig.put(a, b"k", b"old")
    rig.now += 2
    rig.put(b, b"k", b"new")
    rig.run(b.drain(2.0))
    rig.run(a.drain(2.0))
    assert [rig.get(agent, b"k") for agent in (a, rig.agent("c"))] == [("l2", b"new")] * 2


def test_cache_aside_put_invalidates_and_fill_stores(make: Make) -> None:
    rig = make(default=NamespaceConfig(write="aside"))
    a, b = rig.agent("a"), rig.agent("b")
    token = rig.run(a.get_or_lease(space(rig), b"k")).token
    assert rig.put(a, b"k", b"v", token=token).stored == ("l1", "l2")
    rig.run(asyncio.sleep(0))
    assert rig.get(rig.agent("far", "us"), b"k") == ("l3", b"v")
    assert rig.get(b, b"k") == ("l2", b"v")
    assert rig.put(a, b"k", b"new").stored == ("l2", "l3")
    assert rig.get(a, b"k") == ("miss", None)
    b.invalidate("n", b"k")
    assert rig.get(b, b"k") == ("miss", None)


def test_tier_failure_degrades_and_retries_the_write(make: Make) -> None:
    rig = make()
    a = rig.agent()
    rig.put(a, b"k", b"old")
    rig.l2["eu"].failing_writes = "read_only"
    outcome = rig.put(a, b"k", b"new")
    assert outcome.stored == ("l1", "l3") and outcome.degraded == "l2 read_only"
    assert rig.get(a, b"k") == ("l1", b"new")
    assert len(a.queues["l2"]) == 1 and a.stats.writes_degraded == 1
    rig.l2["eu"].failing_writes = None
    assert rig.run(a.drain(5.0)) == 0
    assert rig.get(rig.agent("b"), b"k") == ("l2", b"new")


def test_reads_skip_a_failed_tier(make: Make) -> None:
    rig = make()
    rig.put(rig.agent("a"), b"k", b"v")
    rig.l2["eu"].failing = "timeout"
    b = rig.agent("b")
    answer = rig.run(b.get(space(rig, "b"), b"k"))
    assert (answer.layer, answer.degraded) == ("l3", "l2 timeout")
    assert rig.l3 is not None
    rig.l3.failing = "open"
    answer = rig.run(b.get(space(rig, "b"), b"other"))
    assert (answer.layer, answer.degraded) == ("miss", "l2 timeout, l3 open")


def test_outranked_write_is_restamped(make: Make) -> None:
    rig = make()
    a, b = rig.agent("a"), rig.agent("b")
    rig.now += 3600  # its clock is an hour ahead
    rig.put(a, b"k", b"from the future")
    rig.now -= 3600
    outcome = rig.put(b, b"k", b"later")
    assert b.stats.superseded == 1 and outcome.stored == ("l1", "l2", "l3")
    a.invalidate("n", b"k")
    assert rig.get(a, b"k") == ("l2", b"later")
    rig.run(b.delete(space(rig, "b"), b"k"))
    a.invalidate("n", b"k")
    assert rig.get(a, b"k") == ("miss", None)


def test_an_older_record_that_comes_late_does_not_undo_a_delete(make: Make) -> None:
    rig = make()
    a = rig.agent()
    rig.put(a, b"k", b"v")
    old = rig.run(rig.l2["eu"].get(Key("n", b"k")))
    assert old is not None
    rig.run(a.delete(space(rig), b"k"))
    rig.l2["eu"].set_raw(Key("n", b"k"), old)  # as a replica that takes over might have it
    assert rig.get(a, b"k") == ("miss", None)


def test_corrupt_record_is_dropped_and_counted(make: Make) -> None:
    rig = make()
    a = rig.agent()
    rig.put(a, b"k", b"v")
    good = rig.run(rig.l2["eu"].get(Key("n", b"k")))
    assert good is not None
    b = rig.agent("b")
    for bad in (good[:-3], b"\xd0\x01\x40\x00" + good[4:]):
        rig.l2["eu"].set_raw(Key("n", b"k"), bad if bad[2] else bad[:30])
        assert rig.get(b, b"k") == ("l3", b"v")
        b.invalidate("n", b"k")
    rig.l2["eu"].set_raw(Key("n", b"k"), b"\xd0\x01\x40\x00" + good[4:])
    assert rig.run(b.get_many(space(rig, "b"), [b"k"]))[b"k"].layer == "l3"
    assert b.stats.malformed >= 2


def test_values_above_a_size_are_compressed_for_the_tiers(make: Make) -> None:
    rig = make(default=NamespaceConfig(compress_above=100))
    a = rig.agent()
    rig.put(a, b"k", b"text " * 1000)
    data = rig.run(rig.l2["eu"].get(Key("n", b"k")))
    assert data is not None and len(data) < 500 and records.decode(data).flags == ZSTD
    assert rig.get(rig.agent("b"), b"k") == ("l2", b"text " * 1000)
    bomb = records.encode(records.decode(data).with_payload(b"not zstd", ZSTD))
    rig.l2["eu"].set_raw(Key("n", b"k"), bomb)
    assert rig.get(rig.agent("c"), b"k")[0] == "l3" and rig.agent("c").stats.malformed == 1


def test_a_value_that_is_too_large_for_one_agent_stays_for_the_others(make: Make) -> None:
    """This happens while `objects.value_bytes_max` is raised one agent at a time."""
    rig = make(l3=False, default=NamespaceConfig(compress_above=100))
    a, b = rig.agent("a"), rig.agent("b")
    b.reader.codec = Zstd(1000)
    rig.put(a, b"k", b"text " * 1000)
    assert rig.get(b, b"k") == ("miss", None)
    a.invalidate("n", b"k")
    assert rig.get(a, b"k") == ("l2", b"text " * 1000)
    token = rig.run(b.get_or_lease(space(rig, "b"), b"k", 60.0, 0.0)).token
    assert token and rig.put(b, b"k", b"smaller", token=token).stored == ("l1", "l2")


def test_tier_selection(make: Make) -> None:
    rig = make()
    a, b, far = rig.agent("a"), rig.agent("b"), rig.agent("far", "us")
    assert rig.put(a, b"here", b"v", affinity="local").stored == ("l1", "l2")
    assert rig.get(b, b"here")[0] == "l2" and rig.get(far, b"here")[0] == "miss"
    assert rig.put(a, b"home", b"v", affinity="eu").stored == ("l1", "l2", "l3")
    assert rig.put(far, b"home", b"w", affinity="eu").stored == ("l1", "l3")
    far2 = rig.agent("far2", "us")
    for _ in range(PROMOTE_AFTER):
        far2.invalidate("n", b"home")
        assert rig.get(far2, b"home") == ("l3", b"w")
    assert records.decode(rig.run(rig.l2["us"].get(Key("n", b"home")))).floor  # no copy where it does not belong
    assert rig.put(rig.agent("c", "local"), b"here", b"v", affinity="local").stored == ("l1", "l2")  # a region's default name


def test_batch_get_reports_each_layer(make: Make) -> None:
    rig = make()
    a, b = rig.agent("a"), rig.agent("b")
    for number in range(4):
        rig.put(a, b"%d" % number, b"v%d" % number)
    rig.get(b, b"0")
    found = rig.run(b.get_many(space(rig, "b"), [b"0", b"1", b"2", b"none"]))
    assert {key: answer.layer for key, answer in found.items()} == {b"0": "l1", b"1": "l2", b"2": "l2", b"none": "miss"}
    assert found[b"1"].record is not None and found[b"1"].record.payload == b"v1"
    assert rig.get(b, b"2") == ("l1", b"v2")


def test_batch_get_matches_single_gets(make: Make) -> None:
    """An object deleted while L3 rejected writes stays deleted, and one that is newer in L3 is read from there."""
    rig = make(default=NamespaceConfig(ttl=10.0, stale=600.0))
    a, b, far = rig.agent("a"), rig.agent("b"), rig.agent("far", "us")
    assert rig.l3 is not None
    rig.put(a, b"deleted", b"old")
    rig.put(a, b"renewed", b"old")
    rig.l3.failing_writes = "full"
    assert rig.run(a.delete(space(rig, "a"), b"deleted")).degraded == "l3 full"
    rig.l3.failing_writes = None
    rig.now += 20.0
    rig.put(far, b"renewed", b"new")
    found = rig.run(b.get_many(space(rig, "b"), [b"deleted", b"renewed"]))
    assert {key: answer.layer for key, answer in found.items()} == {b"deleted": "miss", b"renewed": "l3"}
    assert rig.get(b, b"deleted") == ("miss", None)
    assert rig.get(b, b"renewed") == ("l1", b"new")


def test_concurrent_reads_of_a_key_are_coalesced(make: Make) -> None:
    rig = make()
    rig.put(rig.agent("a"), b"k", b"v")
    b = rig.agent("b")
    asked = []
    get = rig.l2["eu"].get

    async def counted(key: Key) -> bytes | None:
        asked.append(key)
        await asyncio.sleep(0.01)
        return await get(key)

    rig.l2["eu"].get = counted  # type: ignore[method-assign]
    part = space(rig, "b")

    async def all_at_once() -> list[str]:
        return [answer.layer for answer in await asyncio.gather(*(b.get(part, b"k") for _ in range(20)))]

    assert rig.run(all_at_once()) == ["l2"] * 20
    assert len(asked) == 1 and b.stats.joined == 19


def test_namespaces_are_bounded_or_named(make: Make) -> None:
    rig = make(namespaces={"n": NamespaceConfig()})
    a = rig.agent()
    assert {a.open(f"other-{number}").label for number in range(UNCONFIGURED_NAMESPACES_MAX)} == {"other"}
    assert a.open("n").label == "n"
    with pytest.raises(Refused) as refused:
        a.open("one-more")
    assert refused.value.code == "full"
    strict = make(namespaces={"n": NamespaceConfig()}, strict=True).agent()
    with pytest.raises(Refused) as refused:
        strict.open("other")
    assert refused.value.code == "unknown_namespace"


def test_zero_ttl_is_never_fresh(make: Make) -> None:
    rig = make(l2=False, l3=False, default=NamespaceConfig(ttl=0, stale=5))
    a = rig.agent()
    rig.now += 0.0007  # would round up to the next millisecond
    rig.put(a, b"k", b"v")
    assert rig.get(a, b"k") == ("stale", b"v")
