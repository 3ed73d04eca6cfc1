"""Generated operations give the same results in `PilotfishStore` as in LangGraph's `SqliteStore`."""

from dataclasses import dataclass
from datetime import UTC, date, datetime
from http import HTTPMethod
from random import Random
from uuid import UUID

import pytest
from langgraph.store.base import GetOp, Item, ListNamespacesOp, MatchCondition, PutOp, SearchOp
from langgraph.store.memory import InMemoryStore
from langgraph.store.sqlite import SqliteStore

from pilotfish import SidecarError
from pilotfish.adapters.langgraph import PilotfishStore
from tests.harness.budget import sampled


@dataclass
class Visit:
    day: date


LABELS = ["Ann", "ann2", "VXNlcjo0Mg==", "a/b", "a%2Fb", "auth0|7", "龍 🐉", " ", "a_b", "?#&+", "tab\t", str(UUID(int=7))]
KEYS = ["k", "", "..", "/notes/plan.md", "ann@example.com", "https://example.com/?q=1#top", "龍" * 60, "k" * 300]
FIELDS = {
    "n": [0, 1, 2.5, -3, 2**62, None, True, "2", "unknown"],
    "day": ["2025-01-31", "2025-11-02", date(2025, 6, 1), datetime(2025, 6, 1, 12, tzinfo=UTC), None],
    "owner": [{"name": "Liv", "age": 31}, {"name": "Bo"}, {}, "nobody"],
    "tags": [[], ["a", "b"], ("b", "a")],
    "body": ["", "\0 \u2028", "a long page " * 40_000, [0.1] * 1536, UUID(int=1), HTTPMethod.GET, Visit(date(2025, 1, 1))],
}
FILTERS = [
    {"n": 1},
    {"n": None},
    {"n": {"$ne": 1, "$gt": 0}},
    {"n": {"$ne": None}},
    {"n": {"$gt": 0, "$lte": 2.5}},
    {"day": {"$gte": "2025-06-01"}},
    {"day": {"$lt": "2025-07"}, "n": {"$eq": None}},
    {"owner.name": "Liv"},
    {"owner.age": {"$gt": 30}},
    {"tags": ["a", "b"]},
]


def random_write(random, namespace, key):
    value = {name: random.choice(values) for name, values in FIELDS.items() if random.random() < 0.8}
    return PutOp(namespace, key, value if random.random() < 0.8 else None)


def random_reads(random, namespace, key):
    prefix = namespace[: random.randrange(3)]
    pattern = tuple(random.choice([label, "*"]) for label in prefix)
    condition = MatchCondition(random.choice(["prefix", "suffix"]), pattern)
    return [
        GetOp(namespace, key),
        SearchOp(prefix, random.choice([None, *FILTERS]), limit=random.choice([0, 3, 10]), offset=random.randrange(2)),
        ListNamespacesOp((condition,), random.choice([None, 1, 2])),
    ]


def comparable(result):
    """SQLite orders namespaces by their dotted text, so they are compared without their order."""
    if isinstance(result, Item):
        return result.namespace, result.key, result.value
    if result and isinstance(result[0], tuple):
        return sorted(result)
    return result and list(map(comparable, result))


@pytest.mark.parametrize("seed", sampled(range(8)))
def test_a_store_agrees_with_sqlite(sidecar, seed):
    random = Random(seed)
    workers = [PilotfishStore(sidecar, f"generated{seed}", user_at=0) for _ in range(2)]
    namespaces = [(random.choice(["ann", label]), label, "facts")[: random.randint(1, 3)] for label in LABELS]
    names = [(random.choice(namespaces), key) for key in KEYS * 3]
    batches = [[*random_reads(random, *name), random_write(random, *name)] for name in random.choices(names, k=60)]
    batches.append([SearchOp((), wanted, limit=100) for wanted in (None, *FILTERS)])
    with SqliteStore.from_conn_string(":memory:") as theirs:
        for batch in batches:
            for operation, found, expected in zip(batch, random.choice(workers).batch(batch), theirs.batch(batch), strict=True):
                is_same = comparable(found) == comparable(expected)  # too long for pytest's diff
                assert is_same, operation
            theirs.conn.execute("UPDATE store SET updated_at = datetime(updated_at, '-1 day')")  # its times are whole seconds


@pytest.mark.parametrize("seed", sampled(range(4)))
def test_where_langgraphs_stores_disagree_the_results_stay_fixed(sidecar, seed):
    """`$ne` matches a missing field, "10" is above "9", and a namespace's children follow it, all as in `InMemoryStore`."""
    random = Random(seed)
    ours, theirs = PilotfishStore(sidecar, f"disputed{seed}", user_at=0), InMemoryStore()
    numerals = ["9", "10", "-1", "2.5", "100"]
    for key in range(25):
        namespace = tuple(random.choices(["a", "a b", "a-b", "ab"], k=random.randint(1, 2)))
        value = {"n": random.choice(numerals), **random.choice([{}, {"done": None}, {"done": True}, {"done": False}])}
        for store in (ours, theirs):
            store.put(namespace, str(key), value)
    orderings = [{"n": {random.choice(["$gt", "$gte", "$lt", "$lte"]): numeral}} for numeral in numerals]
    for wanted in [{"done": {"$ne": True}}, *orderings]:
        found = {item.key for item in ours.search((), filter=wanted, limit=100)}
        assert found == {item.key for item in theirs.search((), filter=wanted, limit=100)}, wanted
    assert ours.list_namespaces() == theirs.list_namespaces()


@pytest.mark.parametrize(("key", "length"), [("k" * 600, 1), ("new", 3_000_000)], ids=["long key", "large value"])
def test_a_refused_move_keeps_the_item(sidecar, key, length):
    store = PilotfishStore(sidecar, "moved", user_at=0)
    store.put(("ann",), "old", {"text": "kept"})
    with pytest.raises(SidecarError):
        store.batch([PutOp(("ann",), "old", None), PutOp(("ann",), key, {"text": "x" * length})])
    assert [item.value for item in store.search(("ann",))] == [{"text": "kept"}]
