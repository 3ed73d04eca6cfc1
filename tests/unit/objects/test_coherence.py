"""Sending and handling object invalidations, and their settings."""

import asyncio
from collections.abc import Callable
from time import perf_counter
from typing import Any

import pytest
import yaml

from agent.app.settings import ConfigError, parse
from agent.core.objects import invalidation
from agent.core.objects.config import NamespaceConfig
from agent.core.objects.invalidation import OBJECT, OBJECTS, Invalidation
from agent.core.objects.store import name_of
from agent.core.objects.version import first
from agent.objects.coherence import NEW_AGENT_S, Coherence
from tests.harness.objects.services import ObjectsRig
from tests.unit.objects.test_peers import stored_object, with_peers

Make = Callable[..., ObjectsRig]
SPACES = {"ttl": NamespaceConfig(coherence="ttl")}


class Fleet:
    """Agents without tiers, with instant message delivery."""

    def __init__(self, rig: ObjectsRig, names: str) -> None:
        self.rig = rig
        self.said: list[tuple[str, bytes, bytes]] = []
        self.agents = {name: self._join(name) for name in names}

    def _join(self, name: str) -> Coherence:
        def tell(kind: str, host: bytes, value: bytes) -> None:
            if len(value) > 400:
                raise ValueError("no packet holds it")
            self.said.append((kind, host, value))
            for other, coherence in self.agents.items():
                if other != name:
                    coherence.on_gossip(kind, host, value)

        agent = self.rig.agent(name)

        async def make() -> Coherence:
            return Coherence(agent, tell)

        return self.rig.run(make())

    def settle(self) -> None:
        self.rig.run(asyncio.sleep(0.01))


@pytest.fixture
def fleet(make: Make) -> Fleet:
    return Fleet(make(l2=False, l3=False, namespaces=SPACES), "ab")


def test_write_invalidates_older_remote_copies(fleet: Fleet) -> None:
    rig, a, b = fleet.rig, fleet.rig.agent("a"), fleet.rig.agent("b")
    rig.put(b, b"k", b"1")
    rig.put(b, b"other", b"1")
    fleet.settle()
    rig.put(a, b"k", b"2")
    fleet.settle()
    assert rig.get(b, b"k") == ("miss", None) and rig.get(b, b"other") == ("l1", b"1")
    assert rig.get(a, b"k") == ("l1", b"2")
    assert fleet.agents["b"].stats.received == {"gossip": 1} and fleet.agents["a"].stats.sent == {"gossip": 1}
    assert sum(fleet.agents["b"].stats.lags["gossip"].buckets) == 1


def test_equal_or_newer_version_is_kept(fleet: Fleet) -> None:
    b = fleet.rig.agent("b")
    version = fleet.rig.put(b, b"k", b"1").version
    coherence = fleet.agents["b"]
    coherence.on_gossip(*invalidation.encode(Invalidation("n", b"k", version)))
    coherence.on_gossip(*invalidation.encode(Invalidation("n", b"k", first("eu", 1, "a"))))
    assert fleet.rig.get(b, b"k") == ("l1", b"1")


def test_ttl_namespace_sends_no_invalidations(fleet: Fleet) -> None:
    fleet.rig.put(fleet.rig.agent("a"), b"k", b"1", namespace="ttl")
    fleet.settle()
    assert not fleet.said


def test_oversized_key_marks_the_namespace_stale(fleet: Fleet) -> None:
    rig, b = fleet.rig, fleet.rig.agent("b")
    rig.put(b, b"k", b"1", stale_s=60.0)
    rig.put(b, b"k", b"1", namespace="ttl")
    rig.put(rig.agent("a"), bytes(1000), b"1")
    fleet.settle()
    assert fleet.said[-1] == (OBJECTS, b"n", bytes(8))
    assert rig.get(b, b"k")[0] == "stale" and rig.get(b, b"k", "ttl")[0] == "l1"
    assert fleet.agents["b"].stats.doubted == 1


def test_read_in_flight_during_missed_gossip_is_not_cached(make, monkeypatch):
    fleet = Fleet(make(l3=False), "b")
    rig, b = fleet.rig, fleet.rig.agent("b")
    rig.put(rig.agent("a"), b"k", b"1")
    query = b.reader._ask

    async def interrupted(*args):
        result = await query(*args)
        await asyncio.sleep(0.002)  # the loop's clock counts milliseconds
        fleet.agents["b"].missed(perf_counter())
        return result

    with monkeypatch.context() as patch:
        patch.setattr(b.reader, "_ask", interrupted)
        assert rig.get(b, b"k") == ("l2", b"1")
    fleet.settle()
    assert [rig.get(b, b"k")[0] for _ in range(2)] == ["l2", "l1"]


def test_purges_are_sent_in_every_mode(fleet: Fleet) -> None:
    rig, a, b = fleet.rig, fleet.rig.agent("a"), fleet.rig.agent("b")
    for key, tags in ((b"k", (b"t",)), (b"l", ())):
        rig.put(b, key, b"1", namespace="ttl", tags=tags)
    rig.run(a.purge(a.open("ttl"), b"t"))
    assert rig.get(b, b"k", "ttl") == ("miss", None) and rig.get(b, b"l", "ttl") == ("l1", b"1")
    rig.run(a.purge(a.open("ttl")))
    assert rig.get(b, b"l", "ttl") == ("miss", None)


def test_missed_gossip_marks_untracked_objects_stale(fleet: Fleet) -> None:
    rig, b = fleet.rig, fleet.rig.agent("b")
    rig.put(b, b"k", b"1", stale_s=60.0)
    rig.put(b, b"k", b"1", namespace="ttl")
    fleet.agents["b"].missed(float("inf"))
    assert b.store.marked_stale == 2
    assert rig.get(b, b"k")[0] == "stale" and rig.get(b, b"k", "ttl")[0] == "miss"  # a purge may be among the missed messages


@pytest.mark.parametrize(
    ("age_s", "is_join", "accepts"),
    [(0.0, True, True), (NEW_AGENT_S + 1, True, False), (0.0, False, False)],
    ids=["first join", "later join", "lost gossip"],
)
def test_only_a_new_agent_trusts_its_peers_after_missed_gossip(make: Make, age_s: float, is_join: bool, accepts: bool) -> None:
    fleet = Fleet(make(l2=False, l3=False), "b")
    rig, b = fleet.rig, fleet.rig.agent("b")
    b.open("n")
    with_peers(b).has[name_of("n", b"k")] = stored_object(b"theirs", rig.now)
    fleet.agents["b"]._started_at -= age_s
    fleet.agents["b"].missed(perf_counter(), is_join)
    assert rig.get(b, b"k") == (("peer", b"theirs") if accepts else ("miss", None))


@pytest.mark.parametrize("said", [(OBJECT, b"n", b""), (OBJECTS, b"\xff", bytes(8)), ("fence", b"", b"")])
def test_malformed_message_is_counted_and_ignored(fleet: Fleet, said: tuple[str, bytes, bytes]) -> None:
    fleet.agents["b"].on_gossip(*said)
    assert fleet.agents["b"].stats.malformed == 1


def test_regional_objects_ignore_other_regions(make: Make) -> None:
    """Our version floor in their tier would hide their object of the same name."""
    spaces = {"home": NamespaceConfig(affinity="local"), "all": NamespaceConfig(), **SPACES}
    rig = make(namespaces=spaces)
    agent = rig.agent("a")
    said: list[tuple[str, bytes]] = []

    class Speaker:
        async def publish(self, word: Invalidation) -> None:
            said.append((word.namespace, word.key))

    async def join() -> Coherence:
        return Coherence(agent, None)

    coherence = rig.run(join())
    coherence.publisher = Speaker()  # type: ignore[assignment]
    rig.put(agent, b"k", b"1", namespace="home")
    rig.put(agent, b"k", b"1", namespace="ttl")
    rig.put(agent, b"mine", b"1", namespace="all", affinity="local")
    rig.put(agent, b"k", b"1", namespace="all")
    rig.put(agent, b"theirs", b"1", namespace="all", affinity="us")
    rig.run(agent.delete(agent.open("all"), b"k"))
    assert said == [("all", b"k"), ("all", b"theirs"), ("all", b"k")]
    assert [coherence.swept(name) for name in ("home", "ttl", "all", "unnamed")] == [False, False, True, True]


def _problems(**objects: Any) -> list[tuple[str, str]]:
    with pytest.raises(ConfigError) as refused:
        parse(yaml.safe_dump({"agent": {"id": "a"}, "objects": objects}), {})
    return [(problem.path, problem.message) for problem in refused.value.problems]


def test_missing_dependency_is_rejected() -> None:
    assert _problems(default={"coherence": "linearizable"}, namespaces={"n": {"coherence": "linearizable"}}) == [
        ("objects.default.coherence", "found linearizable, which needs `consensus`"),
        ("objects.namespaces.n.coherence", "found linearizable, which needs `consensus`"),
    ]
    found = _problems(coherence={"regions": True, "beat": "1s", "horizon": "1s", "region_horizon": "1s"})
    assert sorted(path for path, _ in found) == [
        "objects.coherence.beat",
        "objects.coherence.region_horizon",
        "objects.coherence.regions",
        "objects.coherence.regions",
    ]
