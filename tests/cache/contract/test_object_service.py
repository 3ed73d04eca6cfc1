"""The object cache behaves the same over in-memory and Redis tiers."""

import time
from collections.abc import Iterator
from typing import Any

import pytest

from agent.cache.objects.core.config import NamespaceConfig
from agent.cache.objects.core.record import NEGATIVE
from agent.cache.objects.interfaces import Refused
from agent.cache.objects.service import ObjectService
from agent.cache.redis.config import TierConfig
from agent.cache.redis.interfaces import ABSENT, Key, Tier
from agent.cache.redis.tier import RedisTier
from tests.harness.objects.services import ObjectsRig
from tests.harness.redis.servers import RedisServer

pytestmark = pytest.mark.xdist_group("objects")


class RedisRig(ObjectsRig):
    """Two tiers of one server, told apart by their prefixes; each agent has connections of its own."""

    def __init__(self, server: RedisServer, prefix: str, **config: Any) -> None:
        super().__init__(**config)
        self.now = time.time()
        self._server = server
        self._prefix = prefix
        self._started: list[RedisTier] = []

    def tiers(self, region: str) -> list[Tier]:
        found = []
        for name, place in (("l2", region), ("l3", "world")):
            tier = RedisTier(
                name, TierConfig(nodes=(self._server.address,), prefix=f"{self._prefix}.{place}", timeout=30, connect_timeout=30)
            )
            tier.holding.step_ms = 60_000  # the loop does not run between a test's calls
            self.run(self._begin(tier))
            found.append(tier)
        self._started += found
        return [*found]

    async def _begin(self, tier: RedisTier) -> None:
        tier.start()

    def close(self) -> None:
        for tier in self._started:
            self.run(tier.close())
        super().close()


@pytest.fixture(scope="module")
def server() -> Iterator[RedisServer]:
    with RedisServer() as running:
        yield running


@pytest.fixture(params=["memory", "redis"])
def rig(request: pytest.FixtureRequest) -> Iterator[ObjectsRig]:
    spaces = {"behind": NamespaceConfig(write="behind"), "packed": NamespaceConfig(compress_above=64)}
    config = {"namespaces": spaces, "default": NamespaceConfig(coherence="ttl", stale=600)}
    made: ObjectsRig
    if request.param == "redis":
        made = RedisRig(request.getfixturevalue("server"), f"t{time.monotonic_ns()}", **config)
    else:
        made = ObjectsRig(**config)
    yield made
    made.close()


@pytest.fixture
def agents(rig: ObjectsRig) -> tuple[ObjectService, ObjectService, ObjectService]:
    """Two of one region and one of another."""
    return rig.agent("a"), rig.agent("b"), rig.agent("far", "us")


Agents = tuple[ObjectService, ObjectService, ObjectService]


def test_reads_promote_objects_to_nearer_tiers(rig: ObjectsRig, agents: Agents) -> None:
    a, b, far = agents
    assert rig.put(a, b"k", b"v", tags=(b"t",)).stored == ("l1", "l2", "l3")
    assert [rig.get(b, b"k") for _ in range(2)] == [("l2", b"v"), ("l1", b"v")]
    assert [rig.get(far, b"k") for _ in range(2)] == [("l3", b"v"), ("l1", b"v")]
    assert rig.get(a, b"none") == ("miss", None)
    found = rig.run(b.get_many(b.open("n"), [b"k", b"none"]))
    assert {key: answer.layer for key, answer in found.items()} == {b"k": "l1", b"none": "miss"}


def test_deletes_and_negative_entries(rig: ObjectsRig, agents: Agents) -> None:
    a, b, _ = agents
    rig.put(a, b"k", b"v")
    rig.run(a.delete(a.open("n"), b"k"))
    assert rig.get(a, b"k") == rig.get(b, b"k") == ("miss", None)
    rig.put(b, b"k", b"again")
    a.invalidate("n", b"k")
    assert rig.get(a, b"k") == ("l2", b"again")
    rig.put(a, b"nobody", b"", flags=NEGATIVE)
    answer = rig.run(b.get(b.open("n"), b"nobody"))
    assert answer.layer == "l2" and answer.record is not None and answer.record.negative


def test_compare_and_set_is_decided_by_the_tier(rig: ObjectsRig, agents: Agents) -> None:
    a, b, _ = agents
    first = rig.put(a, b"k", b"1", expect=ABSENT).version
    for agent in (a, b):
        with pytest.raises(Refused) as refused:
            rig.put(agent, b"k", b"2", expect=ABSENT)
        assert refused.value.current is not None and refused.value.current.version == first
    second = rig.put(b, b"k", b"2", expect=first).version
    with pytest.raises(Refused):
        rig.put(a, b"k", b"3", expect=first)
    rig.run(b.delete(b.open("n"), b"k"))
    with pytest.raises(Refused):
        rig.put(a, b"k", b"3", expect=second)
    rig.put(a, b"k", b"3", expect=ABSENT)
    b.invalidate("n", b"k")
    assert rig.get(b, b"k") == ("l2", b"3")


def test_only_one_agent_loads(rig: ObjectsRig, agents: Agents) -> None:
    a, b, _ = agents
    first = rig.run(a.get_or_lease(a.open("n"), b"k", 60.0, 0.0))
    assert first.token
    waiting = rig.do(b.get_or_lease(b.open("n"), b"k", 60.0, 20.0))
    rig.put(a, b"k", b"loaded", token=first.token)
    answer = rig.run(waiting)
    assert answer.layer == "l2" and answer.record is not None and answer.record.payload == b"loaded" and not answer.token
    with pytest.raises(Refused):
        rig.put(a, b"k", b"twice", token=first.token)


def test_write_invalidates_an_earlier_load(rig: ObjectsRig, agents: Agents) -> None:
    a, b, _ = agents
    token = rig.run(a.get_or_lease(a.open("n"), b"k", 60.0, 0.0)).token
    rig.put(b, b"k", b"new")
    with pytest.raises(Refused) as refused:
        rig.put(a, b"k", b"old", token=token)
    assert refused.value.code == "fill_void"
    assert rig.get(a, b"k")[1] == b"new"


def test_released_lease_passes_to_a_waiter(rig: ObjectsRig, agents: Agents) -> None:
    a, b, _ = agents
    token = rig.run(a.get_or_lease(a.open("n"), b"k", 60.0, 0.0)).token
    waiting = rig.do(b.get_or_lease(b.open("n"), b"k", 60.0, 20.0))
    assert rig.run(a.release(a.open("n"), b"k", token))
    assert rig.run(waiting).token


def test_purges_reach_unnotified_agents(rig: ObjectsRig, agents: Agents) -> None:
    a, b, far = agents
    rig.put(a, b"k1", b"v", tags=(b"red",))
    rig.put(a, b"k2", b"v")
    assert rig.get(far, b"k1")[1] == b"v"
    assert rig.run(a.purge(a.open("n"), b"red")) == (1, "")
    assert rig.get(b, b"k1") == ("miss", None) and rig.get(b, b"k2") == ("l2", b"v")
    rig.follow_purges(far)
    assert rig.get(far, b"k1") == ("miss", None)


def test_writes_behind_and_compressed_values_arrive(rig: ObjectsRig, agents: Agents) -> None:
    a, b, _ = agents
    assert rig.put(a, b"k", b"1", "behind").stored == ("l1",)
    rig.put(a, b"k", b"2", "behind")
    rig.put(a, b"k", b"text " * 1000, "packed")
    assert rig.run(a.drain(10.0)) == 0
    assert rig.get(b, b"k", "behind") == ("l2", b"2")
    assert rig.get(b, b"k", "packed") == ("l2", b"text " * 1000)


def test_compare_and_set_uses_the_visible_version(rig: ObjectsRig, agents: Agents) -> None:
    """The nearest tier may hold an invalidated record, lack an object that is in L3, or lag a write-behind."""
    a, b, far = agents

    def refused(agent: ObjectService, key: bytes, expect: Any, namespace: str = "n") -> bool:
        try:
            rig.put(agent, key, b"2", namespace, expect=expect)
        except Refused as error:
            return error.code == "compare_failed"
        return False

    rig.put(a, b"purged", b"1", tags=(b"t",))
    rig.run(a.purge(a.open("n"), b"t"))
    assert not refused(b, b"purged", ABSENT) and refused(b, b"purged", ABSENT)
    rig.put(a, b"none", b"", flags=NEGATIVE)
    assert not refused(b, b"none", ABSENT) and refused(b, b"none", ABSENT)
    written = rig.put(a, b"elsewhere", b"1").version  # another region's L2 does not have it
    assert rig.get(far, b"elsewhere") == ("l3", b"1")
    assert refused(far, b"elsewhere", ABSENT) and not refused(far, b"elsewhere", written) and refused(far, b"elsewhere", written)
    written = rig.put(a, b"behind", b"1", "behind").version
    assert refused(a, b"behind", ABSENT, "behind") and not refused(a, b"behind", written, "behind")


def test_rejected_writer_reads_the_current_value(rig: ObjectsRig, agents: Agents) -> None:
    """Otherwise it would compare against the same old version until that expires."""
    a, b, _ = agents
    old = rig.put(a, b"k", b"1").version
    assert rig.get(b, b"k") == ("l2", b"1")
    rig.put(a, b"k", b"2")
    with pytest.raises(Refused):
        rig.put(b, b"k", b"3", expect=old)
    assert rig.get(b, b"k") == ("l1", b"2")
    for tier in a.all_tiers:
        rig.run(tier.drop(Key("n", b"k")))
    with pytest.raises(Refused):
        rig.put(b, b"k", b"3", expect=old)
    assert rig.get(b, b"k") == ("miss", None)
