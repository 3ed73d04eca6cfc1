"""The object store against a model: contents, accounting, purges and invalidation."""

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule
from msgspec.structs import replace

from agent.cache.http.purge_watermarks import FLOORS_MAX
from agent.cache.objects.core.config import NamespaceConfig
from agent.cache.objects.core.item import Item, eviction_cost
from agent.cache.objects.core.policy import resolve
from agent.cache.objects.core.record import Record
from agent.cache.objects.core.store import FRESH, GONE, STALE, Namespace, ObjectStore
from agent.cache.objects.core.version import first
from tests.harness.budget import examples

SPACES = {"a": 0, "b": 0, "own": 20_000}
KEYS = st.sampled_from([b"k%d" % number for number in range(8)])
NAMES = st.sampled_from(sorted(SPACES))
TAGS = st.sets(st.sampled_from([b"t1", b"t2"]))
SIZE = 60_000


class StoreMachine(RuleBasedStateMachine):
    """`model` has the last put value that was not removed, by namespace and key. It may have been evicted."""

    @initialize(policy=st.sampled_from(["s3fifo", "lru", "adaptive"]))
    def begin(self, policy: str) -> None:
        self.store = ObjectStore(SIZE, policy)
        self.parts = {name: self.store.open(name, resolve(NamespaceConfig(quota=quota)), name) for name, quota in SPACES.items()}
        self.model: dict[tuple[str, bytes], Item] = {}
        self.evicted: list[Item] = []
        self.store.on_evicted = self.evicted.append
        self.stamp = 10
        self.now = 1000.0

    @rule(name=NAMES, key=KEYS, size=st.integers(0, 12_000), tags=TAGS, ttl=st.integers(0, 20), grace=st.integers(0, 20))
    def put(self, name: str, key: bytes, size: int, tags: set[bytes], ttl: int, grace: int) -> None:
        self.stamp += 1
        now_ms = round(self.now * 1000)
        fresh = now_ms + ttl * 1000
        record = Record(first("eu", self.stamp, "x"), bytes(size), now_ms, fresh, fresh + grace * 1000, tags=tuple(sorted(tags)))
        item = Item(self.parts[name], key, record, self.now)
        self.store.put(item)
        self.model[(name, key)] = item

    @rule(name=NAMES, key=KEYS)
    def put_an_older_one(self, name: str, key: bytes) -> None:
        there = self.parts[name].items.get(key)
        if there is not None:
            older = Record(first("eu", there.record.version.newest - 1, "x"), b"old", 0, 0, 0)
            assert not self.store.put(Item(self.parts[name], key, older))
            assert self.parts[name].items.get(key) is there

    @rule(name=NAMES, key=KEYS)
    def hit(self, name: str, key: bytes) -> None:
        item = self.parts[name].items.get(key)
        if item is not None:
            self.store.on_hit(item)

    @rule(name=NAMES, key=KEYS, ahead=st.integers(-1, 1))
    def invalidate(self, name: str, key: bytes, ahead: int) -> None:
        item = self.parts[name].items.get(key)
        at = item.record.version.newest + ahead if item is not None else 5
        went = self.store.invalidate(self.parts[name], key, first("eu", at, "x"))
        assert went == (item is not None and ahead > 0)
        if item is None or ahead > 0:
            self.model.pop((name, key), None)

    @rule(name=NAMES, tag=st.sampled_from([b"t1", b"t2"]), back=st.integers(0, 5))
    def purge_tag(self, name: str, tag: bytes, back: int) -> None:
        part, stamp = self.parts[name], self.stamp - back
        known = part.purges.latest((tag,))
        self.store.purge(part, tag, stamp)
        for (space, key), item in list(self.model.items()):
            if space == name and tag in item.record.tags and item.record.version.newest <= stamp and stamp > known:
                del self.model[(space, key)]
                assert self.store.purged(part, item.record)

    @rule(name=NAMES, back=st.integers(0, 5))
    def purge_namespace(self, name: str, back: int) -> None:
        part, stamp = self.parts[name], self.stamp - back
        self.store.purge(part, b"", stamp)
        for (space, key), item in list(self.model.items()):
            if space == name and item.record.version.newest <= stamp:
                del self.model[(space, key)]
        probe = Record(first("eu", stamp, "x"), b"", 0, 0, 0)
        assert self.store.purged(part, probe)

    @rule(seconds=st.integers(0, 10))
    def wait(self, seconds: int) -> None:
        self.now += seconds

    @rule(budget=st.integers(1, 30))
    def sweep(self, budget: int) -> None:
        useful = {(item.namespace.name, item.key) for item in self.stored() if self.store.state(item, self.now) != GONE}
        self.store.sweep(self.now, budget)
        assert useful <= {(item.namespace.name, item.key) for item in self.stored()}

    def stored(self) -> list[Item]:
        return [item for part in self.store.namespaces.values() for item in part.items.values()]

    @invariant()
    def what_is_there_is_what_was_put_last(self) -> None:
        for part in self.store.namespaces.values():
            for key, item in part.items.items():
                assert self.model.get((part.name, key)) is item
                state = self.store.state(item, self.now)
                assert state == (FRESH if self.now < item.fresh_until else STALE if self.now < item.stale_until else GONE)

    @invariant()
    def it_is_within_its_bounds_and_counts_right(self) -> None:
        shared = 0
        for part in self.store.namespaces.values():
            items = list(part.items.values())
            assert part.stats.entries == len(items)
            assert part.stats.bytes == sum(item.size for item in items)
            if part.policy.quota:
                assert part.stats.bytes <= part.policy.quota
            else:
                shared += part.stats.bytes
            for tag in (b"t1", b"t2"):
                assert {id(node) for node in part.tags.of(tag)} == {id(item) for item in items if tag in item.record.tags}
        assert self.store.used_bytes == sum(part.stats.bytes for part in self.store.namespaces.values())
        assert shared <= max(self.store.size_bytes - SPACES["own"], min(1024 * 1024, self.store.size_bytes))


StoreMachine.TestCase.settings = settings(max_examples=examples(60), stateful_step_count=40, deadline=None)
TestStore = StoreMachine.TestCase


def put(store: ObjectStore, part: Namespace, key: bytes, size: int, stamp: int = 1) -> bool:
    return store.put(Item(part, key, Record(first("eu", stamp, "x"), bytes(size), 0, 1 << 50, 1 << 50)))


def test_quota_isolates_its_namespace() -> None:
    store = ObjectStore(3 * 1024 * 1024)
    own = store.open("own", resolve(NamespaceConfig(quota=1024 * 1024)), "own")
    rest = store.open("rest", resolve(NamespaceConfig()), "rest")
    for number in range(100):
        put(store, own, b"%d" % number, 9_000)
    kept = set(own.items)
    for number in range(1_000):
        put(store, rest, b"%d" % number, 9_000)
    assert set(own.items) == kept and len(kept) == 100
    assert store.used_bytes <= store.size_bytes
    for number in range(100, 400):
        put(store, own, b"%d" % number, 9_000)
    assert own.stats.bytes <= 1024 * 1024 and own.stats.evictions >= 280
    assert not put(store, own, b"great", 1024 * 1024) and own.stats.rejected == 1


def test_value_is_load_time_times_type_weight() -> None:
    part = ObjectStore(1 << 20).open("a", replace(resolve(NamespaceConfig(data_type="session")), weight=3.0), "a")
    for data_type, cost_ms, expected in (("session", 40, 120.0), ("session", 0, 3.0), ("ai_persona_state", 40, 160.0), ("unknown", 1, 3.0)):
        record = Record(first("eu", 1, "x"), b"", 0, 0, 0, data_type=data_type, cost_ms=cost_ms)
        assert eviction_cost(Item(part, b"k", record)) == expected


def test_purged_tag_overflow_invalidates_in_flight_fills() -> None:
    store = ObjectStore(1 << 20)
    part = store.open("a", resolve(NamespaceConfig()), "a")
    for number in range(FLOORS_MAX):
        store.purge(part, b"%d" % number, number + 1)
    assert store.doubts == 0
    store.purge(part, b"one more", 50_000)
    assert store.doubts == 1
