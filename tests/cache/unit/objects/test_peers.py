"""The peer cache behind the tiers, and in their place when they are down or absent."""

from collections.abc import Callable
from typing import Any

from agent.cache.objects.core import record as records
from agent.cache.objects.core.config import NamespaceConfig
from agent.cache.objects.core.record import Record
from agent.cache.objects.core.store import name_of
from agent.cache.objects.core.version import first
from agent.cache.objects.peer_store import SCANNED_MAX, PeerObjectStore
from agent.cache.objects.peers import PeerTier
from agent.cache.objects.put_request import PutRequest
from agent.cache.objects.service import ObjectService
from agent.cache.peers.core.interfaces import NO_RESPONSE, Outcome
from agent.cache.peers.core.leases import FOUND, LEASED, OVER
from tests.harness.objects.services import ObjectsRig

Make = Callable[..., ObjectsRig]

SPACES = {"n": NamespaceConfig(coherence="ttl"), "kept": NamespaceConfig(coherence="invalidate")}
PLACE = name_of("n", b"k")


class FakePeers:
    """A scripted key owner that records its calls."""

    def __init__(self) -> None:
        self.has: dict[bytes, bytes] = {}
        self.says = Outcome(LEASED, "home", token=7)
        self.asked: list[bytes] = []
        self.told: list[tuple[Any, ...]] = []

    async def fill(self, space: str, key: bytes, wait_s: float) -> Outcome:
        self.asked.append(key)
        return Outcome(FOUND, "home", self.has[key]) if key in self.has else self.says

    async def lookup_at_owner(self, space: str, key: bytes) -> Outcome:
        self.asked.append(key)
        return Outcome(FOUND, "home", self.has[key]) if key in self.has else Outcome(0, "home")

    async def lookup(self, peer: str, space: str, key: bytes) -> Outcome:
        return await self.lookup_at_owner(space, key)

    def offer(self, outcome: Outcome, space: str, key: bytes, body: bytes) -> None:
        self.told.append(("offer", outcome.token, key, records.decode(body).payload))

    def offer_to_owner(self, space: str, key: bytes, body: bytes) -> None:
        self.told.append(("tell", key, records.decode(body).payload))

    def release(self, outcome: Outcome, space: str, key: bytes, *, unshared: bool) -> None:
        self.told.append(("release", outcome.token, key))


def with_peers(service: ObjectService) -> FakePeers:
    fellows = FakePeers()
    service.peers = PeerTier(fellows, 10_000)
    return fellows


def stored_object(payload: bytes, now_s: float, stamp: int = 1 << 40) -> bytes:
    now_ms = round(now_s * 1000)
    return records.encode(Record(first("eu", stamp, "b.1"), payload, now_ms, now_ms + 60_000, now_ms + 60_000))


def test_a_copy_that_may_have_missed_an_invalidation_is_not_handed_over(make: Make) -> None:
    rig = make(l2=False, l3=False)
    a = rig.agent("a")
    rig.put(a, b"k", b"v", stale_s=60)
    assert PeerObjectStore(a).record_of(PLACE) is not None
    a.open("n").items[b"k"].fresh_until = 0.0
    assert PeerObjectStore(a).record_of(PLACE) is None


def test_objects_that_redis_stores_are_not_handed_over(make: Make) -> None:
    rig = make(l3=False, namespaces={**SPACES, "own": NamespaceConfig(tiers=())})
    a = rig.agent("a")
    for namespace in ("n", "own"):
        rig.put(a, b"k", b"v", namespace)
    assert PeerObjectStore(a).record_keys() == [name_of("own", b"k")]


def test_owner_serves_reads_and_writes_without_tiers(make: Make) -> None:
    rig = make(l2=False, l3=False, namespaces=SPACES)
    a = rig.agent("a")
    fellows = with_peers(a)
    fellows.has[PLACE] = stored_object(b"theirs", rig.now)
    answer = rig.run(a.get(a.open("n"), b"k"))
    assert (answer.layer, answer.record.payload) == ("peer", b"theirs")
    assert rig.run(a.get(a.open("n"), b"k")).layer == "l1"
    rig.run(a.put(a.open("n"), b"x", PutRequest(b"ours")))
    assert fellows.told == [("tell", name_of("n", b"x"), b"ours")]


def test_owner_leases_one_load_and_stores_the_result(make: Make) -> None:
    rig = make(l2=False, l3=False, namespaces=SPACES)
    a = rig.agent("a")
    part, fellows = a.open("n"), with_peers(a)
    leased = rig.run(a.get_or_lease(part, b"k", 10.0, 0.0))
    assert leased.layer == "miss" and leased.token
    rig.run(a.put(part, b"k", PutRequest(b"loaded", token=leased.token)))
    assert fellows.told == [("offer", 7, PLACE, b"loaded")]
    leased = rig.run(a.get_or_lease(part, b"other", 10.0, 0.0))
    rig.run(a.release(part, b"other", leased.token))
    assert fellows.told[1:] == [("release", 7, name_of("n", b"other"))]


def test_agent_waits_for_a_remote_load_or_falls_back_locally(make: Make) -> None:
    rig = make(l2=False, l3=False, namespaces=SPACES)
    a = rig.agent("a")
    part, fellows = a.open("n"), with_peers(a)
    fellows.says = Outcome(OVER, "home")
    waiting = rig.run(a.get_or_lease(part, b"k", 10.0, 0.0))
    assert (waiting.token, waiting.left_ms > 0) == (0, True)
    fellows.says = Outcome(NO_RESPONSE)
    leased = rig.run(a.get_or_lease(part, b"k", 10.0, 0.0))
    assert leased.token and "peer timeout" in leased.degraded


def test_with_a_tier_peers_serve_only_untracked_reads(make: Make) -> None:
    rig = make(l3=False, namespaces=SPACES)
    a = rig.agent("a")
    fellows = with_peers(a)
    for space in ("n", "kept"):
        fellows.has[name_of(space, b"k")] = stored_object(b"theirs", rig.now)
    assert rig.run(a.get(a.open("n"), b"k")).layer == "peer"
    assert rig.run(a.get(a.open("kept"), b"k")).layer == "miss"
    rig.run(a.put(a.open("n"), b"x", PutRequest(b"ours")))
    assert fellows.told == []


def test_tier_lease_falls_back_to_the_owner_lease(make: Make) -> None:
    rig = make(l3=False, namespaces=SPACES)
    a = rig.agent("a")
    part, fellows = a.open("n"), with_peers(a)
    fellows.says = Outcome(OVER, "home")
    assert rig.run(a.get_or_lease(part, b"k", 10.0, 0.0)).token, "the tier gave it"
    rig.l2["eu"].failing = "gone"
    assert not rig.run(a.get_or_lease(part, b"other", 10.0, 0.0)).token, "the home says that another loads it"
    fellows.says = Outcome(LEASED, "home", token=9)
    leased = rig.run(a.get_or_lease(part, b"third", 10.0, 0.0))
    rig.l2["eu"].failing = None
    rig.run(a.put(part, b"third", PutRequest(b"loaded", token=leased.token)))
    assert fellows.told == [("offer", 9, name_of("n", b"third"), b"loaded")]


def test_peer_store_serves_fresh_and_accepts_newer(make: Make) -> None:
    rig = make(l2=False, l3=False, namespaces=SPACES)
    a = rig.agent("a")
    shelf, part = PeerObjectStore(a), a.open("n")
    assert shelf.lookup(PLACE) is None and shelf.lookup(name_of("nobody's", b"k")) is None
    assert shelf.take(PLACE, stored_object(b"theirs", rig.now), 0.0)
    found = shelf.lookup(PLACE)
    assert found is not None and records.decode(found).payload == b"theirs"
    rig.run(a.put(part, b"k", PutRequest(b"ours")))
    shelf.take(PLACE, stored_object(b"older", rig.now), 0.0)
    assert records.decode(shelf.lookup(PLACE) or b"").payload == b"ours"
    rig.run(a.purge(part))
    assert not shelf.take(PLACE, stored_object(b"from before the purge", rig.now), 0.0)
    assert not shelf.take(PLACE, b"no record", 0.0)
    assert not shelf.take(b"\xff\0k", stored_object(b"no name", rig.now), 0.0)


def test_the_hottest_come_first_a_page_at_a_time(make: Make) -> None:
    rig = make(l2=False, l3=False, namespaces=SPACES)
    a = rig.agent("a")
    part = a.open("n")
    for number, reads in enumerate((2, 9, 5, 0)):
        rig.run(a.put(part, b"%d" % number, PutRequest(b"v")))
        for _ in range(reads):
            rig.run(a.get(part, b"%d" % number))
    page, following = PeerObjectStore(a).hottest(b"", 1_000_000, 2)
    assert [key for key, _ in page] == [name_of("n", b"1"), name_of("n", b"2")]
    rest, end = PeerObjectStore(a).hottest(following, 1_000_000, 2)
    assert ([key for key, _ in rest], end) == ([name_of("n", b"0")], b"")


def test_reads_and_writes_between_pages_skip_nothing(make):
    rig = make(l2=False, l3=False, namespaces=SPACES)
    service = rig.agent("a")
    part, store = service.open("n"), PeerObjectStore(service)
    for key, reads in ((b"hot", 9), (b"rising", 5), (b"rewritten", 2)):
        rig.run(service.put(part, key, PutRequest(key)))
        for _ in range(reads):
            rig.run(service.get(part, key))
    page, cursor = store.hottest(b"", 1_000_000, 1)
    for _ in range(50):
        rig.run(service.get(part, b"rising"))
    rig.run(service.put(part, b"rewritten", PutRequest(b"new")))
    page += store.hottest(cursor, 1_000_000, 10)[0]
    assert [records.decode(data).payload for _, data in page] == [b"hot", b"rising", b"new"]


def test_hottest_objects_are_found_regardless_of_age(make: Make) -> None:
    rig = make(l2=False, l3=False, namespaces=SPACES)
    a = rig.agent("a")
    part = a.open("n")
    names = [b"first", *(b"%d" % number for number in range(SCANNED_MAX + 10)), b"last"]
    for name in names:
        rig.run(a.put(part, name, PutRequest(b"v")))
    for name in (b"first", b"last") * 3:
        rig.run(a.get(part, name))
    page, _ = PeerObjectStore(a).hottest(b"", 1_000_000, 10)
    assert {key for key, _ in page} == {name_of("n", b"first"), name_of("n", b"last")}


def test_peer_lookup_does_not_count_as_a_local_read(make: Make) -> None:
    """It would be counted twice, and refreshes would keep hot objects hot."""
    rig = make(l2=False, l3=False, namespaces=SPACES)
    service = rig.agent()
    seen: list[str] = []
    service.observers.append(lambda namespace, key, layer, size, cost_ms: seen.append(layer))
    rig.put(service, b"k", b"v")
    assert PeerObjectStore(service).lookup(PLACE) is not None
    assert seen == []
    assert rig.get(service, b"k") == ("l1", b"v")
    assert seen == ["l1"]
