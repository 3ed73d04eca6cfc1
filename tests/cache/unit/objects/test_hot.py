"""Hot objects: replication, refresh and read spreading."""

from collections.abc import Iterator
from itertools import cycle

import pytest

from agent.cache.objects.core.config import HotConfig, NamespaceConfig
from agent.cache.objects.hot import GOSSIPED_BYTES_MAX, HotObjects
from agent.cache.objects.service import ObjectService
from agent.cache.redis.interfaces import Key
from tests.harness.objects.services import ObjectsRig

SPACES = {"n": NamespaceConfig(coherence="ttl", ttl=600.0)}


class Fleet:
    """Agents over one L2, each with its hot objects, under a clock that is moved on."""

    def __init__(self, *names: str, **hot: float) -> None:
        self.rig = ObjectsRig(l3=False, namespaces=SPACES)
        self.moved = 0.0
        self.config = HotConfig(**{"rate": 50.0, **hot})  # type: ignore[arg-type]
        shares = cycle([0.1, 0.9, 0.5, 0.3, 0.7])
        self.agents = {name: self.rig.agent(name) for name in names}
        loop = self.agents[names[0]].loop
        self.hot = {
            name: HotObjects(agent, self.config, lambda: next(shares), lambda: loop.time() + self.moved)
            for name, agent in self.agents.items()
        }
        for agent in self.agents.values():
            agent.open("n")

    def read(self, name: str, key: bytes, times: int) -> None:
        for _ in range(times):
            self.hot[name].observe("n", key, "l1")

    def pass_s(self, seconds: float) -> None:
        """Advance time while the agents exchange hot-key reports."""
        step = 0.25
        while seconds > 0.0:
            self.moved += min(step, seconds)
            self.rig.now += min(step, seconds)
            seconds -= step
            for name, hot in self.hot.items():
                hot.set_peer_reports([other.gossip_report() for each, other in self.hot.items() if each != name])
            for hot in self.hot.values():
                self.rig.run(self._look(hot))

    async def _look(self, hot: HotObjects) -> None:
        hot.poll()
        for task in list(hot._tasks):
            await task

    def holds(self, name: str, key: bytes) -> bytes | None:
        item = self.agents[name].store.namespaces["n"].items.get(key)
        return item.record.payload if item is not None else None

    def put_elsewhere(self, key: bytes, value: bytes) -> ObjectService:
        """Put through an agent outside this fleet."""
        agent = self.rig.agent("elsewhere")
        self.rig.put(agent, key, value)
        return agent


@pytest.fixture
def fleet() -> Iterator[Fleet]:
    found = Fleet("a", "b", "c")
    yield found
    found.rig.close()


def test_locally_hot_key_replicates_to_all(fleet: Fleet) -> None:
    fleet.put_elsewhere(b"k", b"1")
    fleet.read("a", b"k", 1_000)
    fleet.pass_s(1.0)
    assert [fleet.holds(name, b"k") for name in "abc"] == [b"1"] * 3
    assert [hot.service.stats.hot_fetches["pulled"] for hot in fleet.hot.values()] == [1, 1, 1]
    row = fleet.hot["b"].listing(5)[0]
    assert (row["namespace"], row["key"], row["hot"], row["held"], row["agents"], row["here"]) == ("n", "k", True, True, 1, 0.0)


def test_key_can_be_hot_only_in_aggregate(fleet: Fleet) -> None:
    fleet.put_elsewhere(b"k", b"1")
    for name in "abc":
        fleet.read(name, b"k", 300)  # some 20 a second each, with a half life of 10 s
    fleet.pass_s(1.0)
    assert fleet.hot["a"].listing(1)[0]["rate"] == pytest.approx(60.0, rel=0.3)
    assert [fleet.holds(name, b"k") for name in "abc"] == [b"1"] * 3


def test_cold_key_is_not_replicated(fleet: Fleet) -> None:
    fleet.put_elsewhere(b"k", b"1")
    fleet.read("a", b"k", 300)
    fleet.pass_s(3.0)
    assert [fleet.holds(name, b"k") for name in "abc"] == [None] * 3


def test_hot_object_is_refreshed_despite_a_long_ttl(fleet: Fleet) -> None:
    writer = fleet.put_elsewhere(b"k", b"1")
    fleet.read("a", b"k", 10_000)
    fleet.pass_s(1.0)
    fleet.rig.put(writer, b"k", b"2")
    fleet.pass_s(2.0 * 1.25 + 0.5)
    assert [fleet.holds(name, b"k") for name in "abc"] == [b"2"] * 3
    fleet.pass_s(120.0)  # no more reads, so it cools down
    fleet.rig.put(writer, b"k", b"3")
    renewed = [dict(hot.service.stats.hot_fetches) for hot in fleet.hot.values()]
    fleet.pass_s(10.0)
    assert [hot.service.stats.hot_fetches for hot in fleet.hot.values()] == renewed
    assert [fleet.holds(name, b"k") for name in "abc"] == [b"2"] * 3


def test_hot_object_delete_reaches_all(fleet: Fleet) -> None:
    elsewhere = fleet.put_elsewhere(b"k", b"1")
    fleet.read("a", b"k", 5_000)
    fleet.pass_s(1.0)
    assert [fleet.holds(name, b"k") for name in "abc"] == [b"1"] * 3
    fleet.rig.run(elsewhere.delete(elsewhere.open("n"), b"k"))
    fleet.pass_s(2.0 * 1.25 + 0.5)
    assert [fleet.holds(name, b"k") for name in "abc"] == [None] * 3


def test_refreshes_are_staggered() -> None:
    fleet = Fleet(*"abcdefgh")
    fleet.put_elsewhere(b"k", b"1")
    fleet.read("a", b"k", 10_000)
    fleet.pass_s(1.0)
    due = [hot._due[b"n\0k"] for hot in fleet.hot.values()]
    assert len(set(due)) > 2
    fleet.rig.close()


def test_copies_take_the_reads_off_the_key_itself() -> None:
    fleet = Fleet(*"abcdefgh", copies=4)
    fleet.put_elsewhere(b"k", b"1")
    asked: list[Key] = []
    tier = fleet.agents["a"].all_tiers[0]
    get = tier.get

    async def counted(key: Key) -> bytes | None:
        asked.append(key)
        return await get(key)

    tier.get = counted  # type: ignore[method-assign]
    fleet.read("a", b"k", 100_000)
    fleet.pass_s(30.0)
    assert [fleet.holds(name, b"k") for name in "abcdefgh"] == [b"1"] * 8
    names = {key.key for key in asked}
    assert len(names) > 2
    # 8 agents refresh every 2 s: 120 reads, which fall back to the key when a copy has expired.
    assert sum(key.key == b"k" for key in asked) < 90
    assert sum(hot.service.stats.hot_fetches["copied"] for hot in fleet.hot.values()) > 20
    fleet.put_elsewhere(b"k", b"2")
    fleet.pass_s(3 * 2.5)
    assert [fleet.holds(name, b"k") for name in "abcdefgh"] == [b"2"] * 8
    fleet.rig.close()


def test_hot_key_report_fits_a_packet_and_keeps_the_hottest(fleet: Fleet) -> None:
    for number in range(100):
        fleet.read("a", b"%03d" % number + b"x" * 60, 200 + number)
    told = fleet.hot["a"].gossip_report()
    assert 3 < len(told) <= 24
    assert sum(len(key) + 12 for key in told) <= GOSSIPED_BYTES_MAX
    fleet.read("b", b"x" * 1_000, 10_000)
    assert fleet.hot["b"].gossip_report() == {}


def test_unknown_namespace_uses_no_memory(fleet: Fleet) -> None:
    writer = fleet.rig.agent("elsewhere")
    fleet.rig.put(writer, b"k", b"1", "other")
    for _ in range(2_000):
        fleet.hot["a"].observe("other", b"k", "l1")
    fleet.pass_s(2.0)
    assert all("other" not in agent.store.namespaces for agent in fleet.agents.values())
