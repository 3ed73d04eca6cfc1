"""The object cache over in-memory tiers: versions, compare-and-set and staleness bounds."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from agent.cache.objects.core import record as records
from agent.cache.objects.core.config import CoherenceConfig, NamespaceConfig
from agent.cache.objects.core.guards import Guards, PendingRead, TrackingToken
from agent.cache.objects.core.version import first, succeed
from agent.cache.objects.interfaces import Refused
from agent.cache.objects.reading import PROMOTE_AFTER
from agent.cache.redis.interfaces import ABSENT, Key
from tests.harness.objects.floors import FakeVersionOracle
from tests.harness.objects.services import ObjectsRig, space

Make = Callable[..., ObjectsRig]


def test_compare_and_set(make: Make) -> None:
    for tiers in (False, True):
        rig = make(l2=tiers, l3=tiers)
        a = rig.agent()
        made = rig.put(a, b"k", b"1", expect=ABSENT).version
        with pytest.raises(Refused) as refused:
            rig.put(a, b"k", b"2", expect=ABSENT)
        assert refused.value.code == "compare_failed" and refused.value.current is not None
        assert refused.value.current.version == made and refused.value.current.payload == b"1"
        rig.put(a, b"k", b"2", expect=made)
        with pytest.raises(Refused):
            rig.put(a, b"k", b"3", expect=made)
        assert rig.get(a, b"k") == ("l1", b"2")
        rig.run(a.delete(space(rig), b"k"))
        with pytest.raises(Refused):
            rig.put(a, b"k", b"3", expect=first("eu", 1, "x"))
        rig.put(a, b"k", b"3", expect=ABSENT)
        assert rig.get(a, b"k") == ("l1", b"3")


def test_compare_and_set_with_a_tier_that_does_not_answer_is_refused(make: Make) -> None:
    rig = make()
    a = rig.agent()
    rig.l3.failing = "timeout"
    with pytest.raises(Refused) as refused:
        rig.put(a, b"k", b"1", expect=ABSENT)
    assert refused.value.code == "tier_unavailable"


def test_only_one_region_replaces_a_version(make: Make) -> None:
    rig = make()
    eu, us = rig.agent("a", "eu"), rig.agent("b", "us")
    version = rig.put(eu, b"k", b"old").version
    for _ in range(PROMOTE_AFTER):
        us.invalidate("n", b"k")
        assert rig.get(us, b"k") == ("l3", b"old")
    assert rig.get(rig.agent("c", "us"), b"k") == ("l2", b"old")
    assert rig.put(eu, b"k", b"eu", expect=version).stored == ("l1", "l2", "l3")
    rig.now += 1
    with pytest.raises(Refused) as refused:
        rig.put(us, b"k", b"us", expect=version)
    assert (refused.value.code, refused.value.current.payload) == ("compare_failed", b"eu")


def test_a_version_that_only_l2_has_is_compared_too(make: Make) -> None:
    rig = make()
    a, b = rig.agent("a"), rig.agent("b")
    old = rig.put(a, b"k", b"old").version
    rig.l3.failing = "timeout"
    new = rig.put(a, b"k", b"new").version
    rig.run(a.stop())  # before its queue reaches L3
    rig.l3.failing = None
    for expect in (old, ABSENT):
        with pytest.raises(Refused, match="expected version"):
            rig.put(b, b"k", b"lost", expect=expect)
    assert rig.put(b, b"k", b"newest", expect=new).stored == ("l1", "l2", "l3")


def test_read_is_at_least_as_new_as_the_readers_version(make: Make) -> None:
    rig = make(default=NamespaceConfig(coherence="ttl"))
    a, b = rig.agent("a"), rig.agent("b")
    rig.put(a, b"k", b"1")
    assert rig.get(b, b"k") == ("l2", b"1")
    seen = rig.put(a, b"k", b"2").version
    assert rig.get(b, b"k") == ("l1", b"1")  # as old as its TTL allows
    answer = rig.run(b.get(space(rig, "b"), b"k", seen))
    assert answer.record is not None and (answer.layer, answer.record.payload) == ("l2", b"2")
    rig.l2["eu"].failing = "timeout"
    later = rig.put(a, b"k", b"3").version
    assert rig.run(b.get(space(rig, "b"), b"k", later)).layer == "l3"
    assert rig.l3 is not None
    rig.l3.failing = "timeout"
    assert rig.run(b.get(space(rig, "b"), b"k", rig.put(a, b"k", b"4").version)).layer == "miss"


class Trust:
    """Tracking guarantees that the test grants and revokes."""

    horizon = 200.0

    def __init__(self) -> None:
        self.seals: Any = object()
        self.holds = True
        self.confirmed = float("inf")

    def begin(self, key: Key) -> PendingRead:
        return PendingRead(key.key)

    def end(self, mark: Any) -> Any:
        return self.seals

    def trusts(self, seal: Any) -> bool:
        return self.holds

    def untrack(self, key: Key) -> None:
        pass

    def confirmed_at(self, seal: Any) -> float:
        return self.confirmed


def test_cached_read_is_trusted_while_tracked(make: Make) -> None:
    rig = make(default=NamespaceConfig(stale=60), coherence=CoherenceConfig(horizon=600))
    rig.put(rig.agent("a"), b"k", b"v")
    b = rig.agent("b")
    trust = b.warrants = Trust()
    assert [rig.get(b, b"k")[0] for _ in range(2)] == ["l2", "l1"]
    trust.holds = False
    assert [rig.get(b, b"k")[0] for _ in range(2)] == ["l2", "l2"]
    rig.l2["eu"].failing = "timeout"
    assert rig.l3 is not None
    rig.l3.failing = "timeout"
    rig.now += 250
    assert rig.get(b, b"k")[0] == "l1"  # within the horizon of its last heartbeat
    trust.confirmed = float("-inf")
    assert rig.get(b, b"k")[0] == "stale"
    rig.l2["eu"].failing = None
    trust.holds, trust.seals = True, None
    b.invalidate("n", b"k")
    assert [rig.get(b, b"k")[0] for _ in range(2)] == ["l2", "l2"]


def test_object_that_changes_in_flight_is_not_kept(make: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    rig = make()
    rig.put(rig.agent("a"), b"k", b"v")
    b, guards, get = rig.agent("b"), Guards(2.0), rig.l2["eu"].get
    b.warrants = Trust()
    monkeypatch.setattr(b.warrants, "begin", lambda key: guards.begin(key.key))

    async def overtaken(key: Key) -> bytes | None:
        found = await get(key)
        guards.change([key.key])
        return found

    monkeypatch.setattr(rig.l2["eu"], "get", overtaken)
    assert rig.get(b, b"k") == ("l2", b"v")
    assert not b.open("n").items


@pytest.fixture
def linearizable(make: Make) -> tuple[ObjectsRig, FakeVersionOracle]:
    rig, floors = make(l3=False, default=NamespaceConfig(coherence="linearizable")), FakeVersionOracle()
    for name in ("a", "b"):
        agent = rig.agent(name)
        agent.version_oracle = floors
        agent.on_written = lambda write: floors.raise_to(write.namespace, write.key, write.version)
    return rig, floors


def test_linearizable_read_finds_the_latest_write(linearizable: tuple[ObjectsRig, FakeVersionOracle]) -> None:
    rig, _ = linearizable
    a, b = rig.agent("a"), rig.agent("b")
    rig.put(a, b"k", b"1")
    assert [rig.get(b, b"k"), rig.get(b, b"k")] == [("l2", b"1"), ("l1", b"1")]
    rig.put(a, b"k", b"2")
    assert rig.get(b, b"k") == ("l2", b"2")
    rig.l2["eu"].failing_writes = "timeout"
    with pytest.raises(Refused):
        rig.put(a, b"k", b"3")
    rig.l2["eu"].failing_writes = None
    rig.run(a.delete(a.open("n"), b"k"))
    assert rig.get(b, b"k") == ("miss", None)


def test_linearizable_read_misses_older_and_acknowledges_newer(
    linearizable: tuple[ObjectsRig, FakeVersionOracle],
) -> None:
    rig, floors = linearizable
    a, b = rig.agent("a"), rig.agent("b")
    rig.put(a, b"k", b"1")
    floors.floors[b"k"] = succeed(floors.floors[b"k"], "eu", 0, "c")  # of a value that the tier has lost
    assert rig.get(b, b"k") == ("miss", None)
    rig.put(b, b"k", b"2")
    assert rig.get(a, b"k") == ("l2", b"2")
    floors.away = True  # the write is never acknowledged
    with pytest.raises(Refused):
        rig.put(a, b"k", b"3")
    assert rig.get(b, b"k") == ("miss", None)  # the floor is unknown
    a.on_written = None
    floors.away = False
    version = rig.put(a, b"k", b"4").version  # in the tier, and not acknowledged
    assert rig.get(b, b"k") == ("l1", b"2")
    c = rig.agent("c")
    c.version_oracle = floors
    assert rig.get(c, b"k") == ("l2", b"4") and floors.floors[b"k"] == version
    assert rig.get(b, b"k") == ("l2", b"4")


def test_linearizable_write_wins_despite_clock_skew(linearizable: tuple[ObjectsRig, FakeVersionOracle]) -> None:
    rig, floors = linearizable
    rig.put(rig.agent("a"), b"k", b"1")
    floors.floors[b"k"] = succeed(floors.floors[b"k"], "eu", 1 << 62, "c")
    assert rig.put(rig.agent("b"), b"k", b"2").version.newest > 1 << 62


def test_near_tier_floor_forwards_reads_and_blocks_older_values(make: Make) -> None:
    rig = make()
    a = rig.agent("a", "eu")
    version = rig.put(a, b"k", b"1").version
    newer = succeed(version, "us", 0, "c")
    floor = records.encode(records.floor(newer, round(rig.now * 1000), 10_000))
    rig.run(rig.l2["eu"].delete(Key("n", b"k"), floor, 10_000))
    b = rig.agent("b", "eu")
    assert rig.get(b, b"k") == ("miss", None)  # what L3 has is older
    record = records.decode(rig.run(rig.l3.get(Key("n", b"k"))))
    record = record.with_payload(record.payload, record.flags)
    record.version = newer
    rig.run(rig.l3.put(Key("n", b"k"), records.encode(record), 60_000))
    assert rig.get(b, b"k") == ("l3", b"1")


def test_possibly_replaced_object_is_read_from_the_global_tier(make: Make) -> None:
    rig = make(default=NamespaceConfig(stale=60.0))
    a, b = rig.agent("a", "eu"), rig.agent("b", "us")
    rig.put(b, b"k", b"1")
    rig.put(a, b"k", b"2")
    c = rig.agent("c", "us")
    assert rig.get(c, b"k") == ("l2", b"1")
    d = rig.agent("d", "us")
    d.reader.may_be_stale = lambda part: True
    assert rig.get(d, b"k") == ("l3", b"2")
    rig.l3.failing = "timeout"
    e = rig.agent("e", "us")
    e.reader.may_be_stale = lambda part: True
    assert rig.get(e, b"k")[0] == "stale"


def test_versioned_read_tries_tiers_until_satisfied(make: Make) -> None:
    rig = make()
    a, b = rig.agent("a", "eu"), rig.agent("b", "us")
    rig.put(b, b"k", b"1")
    seen = rig.put(a, b"k", b"2").version
    c = rig.agent("c", "us")
    assert rig.run(c.get(c.open("n"), b"k", seen)).layer == "l3"


def test_own_write_is_stale_once_the_tier_loses_it(make: Make) -> None:
    """Another agent may have written since, to the tier that has lost both."""
    rig = make(l3=False, default=NamespaceConfig(coherence="invalidate", stale=60.0))
    a = rig.agent("a")
    a.warrants = NoWarrants()
    rig.put(a, b"k", b"1")
    rig.put(rig.agent("b"), b"k", b"2")
    rig.l2["eu"].failing = "gone"
    rig.now += 2.1
    assert rig.get(a, b"k") == ("stale", b"1")
    rig.put(a, b"k", b"3")  # queued for the tier, and treated as the newest for a while
    assert rig.get(a, b"k") == ("l1", b"3")
    rig.now += 2.1
    assert rig.get(a, b"k") == ("stale", b"3")


class NoWarrants:
    """Nothing is ever trusted."""

    horizon = 2.0

    def begin(self, key: Key) -> PendingRead:
        return PendingRead(key.key)

    def end(self, mark: PendingRead) -> TrackingToken | None:
        return None

    def trusts(self, seal: TrackingToken) -> bool:
        return False


def test_restamped_writes_keep_unique_versions(make: Make) -> None:
    """A fill is stamped above the preceding delete in the same millisecond, and the next write must be stamped above both."""
    rig = make()
    a, b = rig.agent("a"), rig.agent("b")
    part = a.open("n")
    rig.run(b.delete(b.open("n"), b"k"))
    token = rig.run(a.get_or_lease(part, b"k", lease_s=60.0, wait_s=0.0)).token
    rig.put(a, b"k", b"loaded", token=token)
    a.invalidate("n", b"k")
    rig.run(a.delete(part, b"k"))
    assert rig.get(b, b"k") == ("miss", None)


def test_a_linearizable_fill_does_not_return_a_deleted_value(make):
    rig, oracle = make(default=NamespaceConfig(coherence="linearizable")), FakeVersionOracle()
    a, b = rig.agent("a"), rig.agent("b", "us")
    a.version_oracle = b.version_oracle = oracle
    rig.put(b, b"k", b"v")
    rig.now += 1
    oracle.floors[b"k"] = rig.run(a.delete(a.open("n"), b"k")).version
    assert not rig.run(b.get_or_lease(b.open("n"), b"k")).found


def test_a_queued_deletion_outlasts_its_tombstone_ttl(make, monkeypatch):
    for module in ("service", "writing"):
        monkeypatch.setattr(f"agent.cache.objects.{module}.TOMBSTONE_MS", 1)  # shorter than the queue's delay
    rig = make(l3=False)
    a = rig.agent("a")
    rig.put(a, b"k", b"v")
    rig.l2["eu"].failing = "timeout"
    rig.run(a.delete(a.open("n"), b"k"))
    rig.run(asyncio.sleep(0.02))
    rig.l2["eu"].failing = None
    assert rig.run(a.drain(30)) == 0
    assert rig.get(rig.agent("b"), b"k") == ("miss", None)
