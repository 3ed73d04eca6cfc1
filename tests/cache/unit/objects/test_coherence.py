"""Sending and handling object invalidations, and their settings."""

import asyncio
from collections.abc import Callable, Iterable
from time import perf_counter
from typing import Any

import pytest
import yaml

from agent.app.settings import ConfigError, parse
from agent.cache.http.outbox import BURST, QUEUE_MAX
from agent.cache.objects.coherence import NEW_AGENT_S, Coherence
from agent.cache.objects.core import invalidation
from agent.cache.objects.core import record as records
from agent.cache.objects.core.config import CoherenceConfig, NamespaceConfig
from agent.cache.objects.core.invalidation import OBJECT, OBJECTS, Invalidation
from agent.cache.objects.core.store import name_of
from agent.cache.objects.core.version import first
from agent.cache.objects.interfaces import Refused
from agent.cache.objects.peer_store import PeerObjectStore
from agent.cache.objects.put_request import PutRequest
from agent.cache.objects.service import ObjectService
from agent.cluster.gossip.invalidation import SUBJECT_BYTES_MAX
from agent.core.clocks import hybrid
from tests.cache.unit.objects.test_peers import stored_object, with_peers
from tests.harness.objects.services import ObjectsRig

Make = Callable[..., ObjectsRig]
SPACES = {"ttl": NamespaceConfig(coherence="ttl")}


class Fleet:
    """Agents called `<name>` or `<name>@<region>`, with instant message delivery."""

    def __init__(self, rig: ObjectsRig, names: Iterable[str]) -> None:
        self.rig = rig
        self.said: list[tuple[str, bytes, bytes]] = []
        self.agents = {name: self._join(name) for name in names}

    def _join(self, name: str) -> Coherence:
        def tell(kind: str, host: bytes, value: bytes, is_for_tiers: bool) -> None:
            assert len(host + value) <= SUBJECT_BYTES_MAX
            self.said.append((kind, host, value))
            for other, coherence in self.agents.items():
                if other != name:
                    coherence.on_gossip(kind, host, value, is_for_tiers)

        agent = self.rig.agent(name, name.partition("@")[2] or "eu")

        async def make() -> Coherence:
            return Coherence(agent, tell)

        return self.rig.run(make())

    def settle(self) -> None:
        self.rig.run(asyncio.sleep(0.01))

    def write_to_tiers(self, *names: str) -> None:
        """Let these agents send their invalidations, and write those that they have received."""

        async def drain() -> None:
            for coherence in self.agents.values():
                await coherence.drain(10)
            await asyncio.sleep(0)  # the relays take their leases
            for name in names:
                await self.agents[name].service.drain(10)

        self.rig.run(drain())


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


def test_deleting_an_oversized_key_leaves_no_stale_copy(fleet: Fleet) -> None:
    rig, a, b = fleet.rig, fleet.rig.agent("a"), fleet.rig.agent("b")
    rig.put(b, bytes(1000), b"1", stale_s=60.0)
    rig.put(b, b"k", b"1", namespace="ttl")
    rig.now += 1
    rig.run(a.delete(a.open("n"), bytes(1000)))
    assert rig.get(b, bytes(1000)) == ("miss", None) and rig.get(b, b"k", "ttl")[0] == "l1"


def test_a_burst_slows_its_writer_and_loses_no_invalidation(fleet: Fleet) -> None:
    rig, a, b = fleet.rig, fleet.rig.agent("a"), fleet.rig.agent("b")
    for key in (b"deleted", b"kept"):
        rig.put(b, key, b"1", stale_s=60.0)
    fleet.write_to_tiers()
    fleet.said.clear()

    async def burst() -> int:
        puts = [a.put(a.open("n"), b"%d" % number, PutRequest(b"1")) for number in range(QUEUE_MAX + 300)]
        await asyncio.gather(*puts, a.delete(a.open("n"), b"deleted"))
        return len(fleet.said)

    assert rig.run(burst()) >= BURST
    fleet.write_to_tiers()
    assert len(fleet.said) == QUEUE_MAX + 301
    assert (rig.get(b, b"deleted"), rig.get(b, b"kept")) == (("miss", None), ("l1", b"1"))


def change(rig: ObjectsRig, agent: ObjectService, way: str, namespace: str = "n") -> None:
    rig.now += 1
    if way == "put":
        rig.put(agent, b"k", b"new", namespace)
    else:
        rig.run(agent.delete(agent.open(namespace), b"k") if way == "delete" else agent.purge(agent.open(namespace), b"t"))


@pytest.mark.parametrize("way", ["put", "delete", "purge"])
def test_without_an_l3_a_change_reaches_the_other_regions_l2(make: Make, way: str) -> None:
    fleet = Fleet(make(l3=False), ["a@eu", "b@us"])
    rig = fleet.rig
    rig.put(rig.agent("earlier", "us"), b"k", b"old", tags=(b"t",))
    change(rig, rig.agent("a@eu"), way)
    fleet.write_to_tiers("b@us")
    assert rig.get(rig.agent("later", "us"), b"k") == ("miss", None)
    assert len(fleet.said) == 1


@pytest.mark.parametrize("way", ["put", "delete", "purge"])
def test_without_redis_a_change_outranks_a_write_whose_clock_was_ahead(fleet: Fleet, way: str) -> None:
    rig, b = fleet.rig, fleet.rig.agent("b")
    rig.agent("a").open("n")
    rig.put(b, b"k", b"old", tags=(b"t",))
    rig.now -= 60
    fleet.write_to_tiers()
    change(rig, rig.agent("a"), way)
    fleet.write_to_tiers()
    assert rig.get(b, b"k") == ("miss", None)


def test_loads_and_local_objects_leave_the_other_regions_l2_alone(make: Make) -> None:
    fleet = Fleet(make(l3=False, namespaces={"home": NamespaceConfig(affinity="local")}), ["a@eu", "b@us"])
    rig, a = fleet.rig, fleet.rig.agent("a@eu")
    names = [(b"loaded", "n"), (b"local", "n"), (b"k", "home")]
    for key, namespace in names:
        rig.put(rig.agent("earlier", "us"), key, b"ours", namespace)
    change(rig, a, "delete", "home")
    rig.put(a, b"loaded", b"theirs", token=rig.run(a.get_or_lease(a.open("n"), b"loaded")).token)
    rig.put(a, b"local", b"theirs", affinity="local")
    fleet.write_to_tiers("b@us")
    assert [rig.get(rig.agent("b@us"), *name) for name in names] == [("l2", b"ours")] * 3


@pytest.mark.parametrize("way", ["put", "delete"])
def test_without_redis_a_local_object_follows_only_its_own_regions_writes(make: Make, way: str) -> None:
    fleet = Fleet(make(l2=False, l3=False, namespaces={"home": NamespaceConfig(affinity="local")}), ["a@eu", "b@us", "c@us"])
    rig, holder = fleet.rig, fleet.rig.agent("b@us")
    affinities = {"home": None, "n": "local", "shared": None}
    for namespace, affinity in affinities.items():
        rig.put(holder, b"k", b"ours", namespace, affinity=affinity)
    for writer, expected in (("a@eu", [b"ours", b"ours", None]), ("c@us", [None, None, None])):
        for namespace in affinities:
            change(rig, rig.agent(writer), way, namespace)
        fleet.write_to_tiers(writer)
        assert [rig.get(holder, b"k", namespace)[1] for namespace in affinities] == expected


def test_losing_another_regions_gossip_purges_l2(make: Make) -> None:
    fleet = Fleet(make(l3=False, namespaces={"home": NamespaceConfig(affinity="local")}), ["b@us"])
    rig = fleet.rig
    for namespace in ("n", "home"):
        rig.put(rig.agent("b@us"), b"k", b"old", namespace)

    async def lose() -> None:
        fleet.agents["b@us"].on_region_missed()

    rig.run(lose())
    fleet.write_to_tiers("b@us")
    assert [rig.get(rig.agent("later", "us"), b"k", namespace)[0] for namespace in ("n", "home")] == ["miss", "l2"]


@pytest.mark.parametrize("data_type", ["session", "static"])
@pytest.mark.parametrize("way", ["put", "delete", "purge"])
def test_peers_write_the_invalidations_of_an_agent_that_stops_in_an_outage(make: Make, way: str, data_type: str) -> None:
    fleet = Fleet(make(l3=False, default=NamespaceConfig(data_type=data_type)), "ab")
    rig, a = fleet.rig, fleet.rig.agent("a")
    rig.put(a, b"k", b"old", tags=(b"t",))
    rig.l2["eu"].failing = "gone"
    change(rig, a, way)
    fleet.write_to_tiers()
    rig.run(a.stop())
    rig.l2["eu"].failing = None
    fleet.write_to_tiers("b")
    assert rig.get(rig.agent("later"), b"k") == ("miss", None)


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


def test_read_in_flight_during_an_announced_write_is_not_cached(make, monkeypatch):
    fleet = Fleet(make(l3=False), "b")
    rig, b = fleet.rig, fleet.rig.agent("b")
    old = rig.put(rig.agent("a"), b"k", b"1").version
    query = b.reader._ask

    async def interrupted(*args):
        result = await query(*args)
        fleet.agents["b"].on_gossip(*invalidation.encode(Invalidation("n", b"k", first("eu", old.newest + 1, "a"))))
        return result

    monkeypatch.setattr(b.reader, "_ask", interrupted)
    assert rig.get(b, b"k") == ("l2", b"1")
    assert not b.open("n").items


def test_purges_are_sent_in_every_mode(fleet: Fleet) -> None:
    rig, a, b = fleet.rig, fleet.rig.agent("a"), fleet.rig.agent("b")
    for key, tags in ((b"k", (b"t",)), (b"l", ())):
        rig.put(b, key, b"1", namespace="ttl", tags=tags)
    rig.run(a.purge(a.open("ttl"), b"t"))
    assert rig.get(b, b"k", "ttl") == ("miss", None) and rig.get(b, b"l", "ttl") == ("l1", b"1")
    rig.run(a.purge(a.open("ttl")))
    assert rig.get(b, b"l", "ttl") == ("miss", None)


@pytest.mark.parametrize(("ttl_s", "expected"), [(10.0, ("miss", None)), (1000.0, ("l1", b"old"))], ids=["shorter", "longer"])
def test_the_owner_of_a_ttl_object_invalidates_only_copies_that_would_outlive_a_write(make: Make, ttl_s: float, expected: Any) -> None:
    fleet = Fleet(make(l2=False, l3=False, namespaces=SPACES), ["holder", "owner", "writer"])
    rig = fleet.rig
    holder, owner, writer = map(rig.agent, fleet.agents)
    for agent, value, lifetime_s in ((holder, b"old", 100.0), (writer, b"new", ttl_s)):
        rig.now += 1
        rig.put(agent, b"k", value, namespace="ttl", ttl_s=lifetime_s)
        assert PeerObjectStore(owner).take(name_of("ttl", b"k"), records.encode(agent.open("ttl").items[b"k"].record), 0.0)
    fleet.write_to_tiers()
    assert rig.get(holder, b"k", "ttl") == expected
    assert rig.get(owner, b"k", "ttl")[1] == b"new"


def test_missed_gossip_ends_the_stale_period_of_objects_without_redis(fleet: Fleet) -> None:
    rig, b = fleet.rig, fleet.rig.agent("b")
    rig.put(b, b"k", b"1", stale_s=60.0)
    rig.put(b, b"k", b"1", namespace="ttl")
    fleet.agents["b"].missed(float("inf"))
    assert b.store.marked_stale == 2
    assert rig.get(b, b"k")[0] == "miss" and rig.get(b, b"k", "ttl")[0] == "miss"  # a purge may be among the missed messages
    assert b.writer.alive(b.open("n"), b"k") is None  # or a conditional put would give it back to the key's owner


def test_missed_gossip_keeps_the_stale_period_of_objects_that_redis_can_revalidate(make: Make) -> None:
    fleet = Fleet(make(l3=False), "b")
    rig, b = fleet.rig, fleet.rig.agent("b")
    rig.put(b, b"k", b"1", stale_s=60.0)
    fleet.agents["b"].missed(float("inf"))
    rig.l2["eu"].failing = "gone"
    assert rig.get(b, b"k") == ("stale", b"1")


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
    assert [path for path, _ in _problems(coherence={"horizon": "0s"})] == ["objects.coherence.horizon"]


def test_short_horizons_shorten_the_heartbeat() -> None:
    configs = (CoherenceConfig(), CoherenceConfig(horizon=60), CoherenceConfig(horizon=1), CoherenceConfig(region_horizon=0.5))
    assert [config.beat_s for config in configs] == [0.5, 0.5, 0.25, 0.125]


def run_ahead(agent: ObjectService, rig: ObjectsRig, seconds: float) -> None:
    agent.wall_s = agent.writer._wall_s = agent.reader._wall_s = lambda: rig.now + seconds


def lease(rig: ObjectsRig, agent: ObjectService, key: bytes) -> int:
    return rig.run(agent.get_or_lease(agent.open("n"), key)).token


@pytest.mark.parametrize("ahead_s", [0.2, 60])
def test_a_purge_invalidates_the_loads_of_an_agent_whose_clock_is_ahead(fleet: Fleet, ahead_s: float) -> None:
    rig, a, b = fleet.rig, fleet.rig.agent("a"), fleet.rig.agent("b")
    run_ahead(b, rig, ahead_s)
    purged, kept = lease(rig, b, b"purged"), lease(rig, b, b"kept")
    rig.run(a.purge(a.open("n"), b"t"))
    with pytest.raises(Refused, match="not stored"):
        rig.put(b, b"purged", b"old", token=purged, tags=(b"t",))
    rig.put(b, b"kept", b"1", token=kept, tags=(b"other",))
    rig.put(b, b"purged", b"new", token=lease(rig, b, b"purged"), tags=(b"t",))


@pytest.mark.parametrize(("ahead_s", "messages"), [(0, 1), (60, 2)])
def test_a_purge_covers_the_unannounced_writes_of_an_agent_whose_clock_is_ahead(fleet: Fleet, ahead_s: float, messages: int) -> None:
    rig, a, b = fleet.rig, fleet.rig.agent("a"), fleet.rig.agent("b")
    run_ahead(b, rig, ahead_s)
    rig.put(b, b"purged", b"1", namespace="ttl", tags=(b"t",))
    rig.put(b, b"kept", b"1", namespace="ttl")
    rig.now += 0.01
    rig.run(a.purge(a.open("ttl"), b"t"))
    assert [rig.get(b, key, "ttl")[0] for key in (b"purged", b"kept")] == ["miss", "l1"]
    assert len(fleet.said) == messages


def test_a_purge_that_follows_a_clock_ahead_is_still_repeated(fleet: Fleet) -> None:
    rig, a, b = fleet.rig, fleet.rig.agent("a"), fleet.rig.agent("b")
    run_ahead(b, rig, 60)
    rig.run(b.purge(b.open("ttl"), b"other"))
    rig.now += 0.01
    a.open("ttl").newest = b.writer.clock.last
    rig.put(b, b"k", b"1", namespace="ttl", tags=(b"t",))
    rig.run(a.purge(a.open("ttl"), b"t"))
    assert rig.get(b, b"k", "ttl")[0] == "miss"


def test_a_load_that_follows_a_clock_ahead_is_withdrawn_after_a_delete(fleet: Fleet) -> None:
    rig, b = fleet.rig, fleet.rig.agent("b")
    now_ms = int(rig.now * 1000)
    b.store.purge(b.open("n"), b"other", hybrid.make(now_ms + 60_000))
    rig.put(b, b"k", b"old", token=lease(rig, b, b"k"))
    fleet.agents["b"].on_gossip(*invalidation.encode(Invalidation("n", b"k", first("eu", hybrid.make(now_ms), "a"))))
    assert rig.get(b, b"k")[0] == "miss"


@pytest.mark.parametrize("way", ["delete", "purge"])
@pytest.mark.parametrize("lag_ms", [1, 100, 60_000])
def test_a_load_is_withdrawn_if_it_outranks_a_change_by_its_clock(fleet: Fleet, lag_ms: int, way: str) -> None:
    rig, b = fleet.rig, fleet.rig.agent("b")
    rig.put(b, b"k", b"old", token=lease(rig, b, b"k"), tags=(b"t",))
    rig.put(b, b"kept", b"1", token=lease(rig, b, b"kept"), tags=(b"other",))
    stamp = hybrid.make(int(rig.now * 1000) - lag_ms)
    message = Invalidation("n", b"k", first("eu", stamp, "a")) if way == "delete" else Invalidation("n", b"", None, stamp, b"t")
    fleet.agents["b"].on_gossip(*invalidation.encode(message))
    assert [rig.get(b, key)[0] for key in (b"k", b"kept")] == ["miss", "l1"]


def test_a_load_that_began_after_a_delete_survives_its_late_gossip(fleet: Fleet) -> None:
    rig, b = fleet.rig, fleet.rig.agent("b")
    version = rig.run(b.delete(b.open("n"), b"k")).version
    rig.put(b, b"k", b"new", token=lease(rig, b, b"k"))
    fleet.agents["b"].on_gossip(*invalidation.encode(Invalidation("n", b"k", version)))
    assert rig.get(b, b"k") == ("l1", b"new")


def test_two_concurrent_loads_do_not_withdraw_each_other(fleet: Fleet) -> None:
    rig, a, b = fleet.rig, fleet.rig.agent("a"), fleet.rig.agent("b")
    earlier = lease(rig, a, b"k")
    rig.now += 0.01
    later = lease(rig, b, b"k")

    async def fill_both() -> None:
        await b.put(b.open("n"), b"k", PutRequest(b"later", token=later))
        await a.put(a.open("n"), b"k", PutRequest(b"earlier", token=earlier))

    rig.run(fill_both())
    fleet.write_to_tiers()
    assert len(fleet.said) == 2
    assert (rig.get(a, b"k"), rig.get(b, b"k")) == (("l1", b"earlier"), ("l1", b"later"))


@pytest.mark.parametrize("names", [("a@eu", "b@us"), ("a@eu", "b@eu")])
def test_agents_that_share_no_values_keep_their_loads_until_a_delete(make: Make, names: tuple[str, str]) -> None:
    fleet = Fleet(make(l2=False, l3=False), names)
    rig, (a, b) = fleet.rig, (fleet.agents[name].service for name in names)
    for agent in (a, b):
        rig.now += 1
        rig.put(agent, b"k", b"loaded", token=lease(rig, agent, b"k"))
        fleet.write_to_tiers()
    assert [rig.get(agent, b"k") for agent in (a, b)] == [("l1", b"loaded")] * 2
    rig.run(a.delete(a.open("n"), b"k"))
    fleet.write_to_tiers()
    assert [rig.get(agent, b"k")[0] for agent in (a, b)] == ["miss"] * 2


def test_regions_whose_clocks_differ_keep_what_they_have_loaded(make: Make) -> None:
    fleet = Fleet(make(l3=False), ["a@eu", "b@us"])
    rig, ahead, other = fleet.rig, fleet.agents["a@eu"].service, fleet.agents["b@us"].service
    run_ahead(ahead, rig, 60)
    for agent in (ahead, other):
        rig.put(agent, b"k", b"loaded", token=lease(rig, agent, b"k"))
        fleet.write_to_tiers("a@eu", "b@us")
    assert [rig.get(agent, b"k")[1] for agent in (ahead, other)] == [b"loaded", b"loaded"]
