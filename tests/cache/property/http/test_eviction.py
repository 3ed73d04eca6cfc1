"""Every eviction policy against a model: it holds exactly the entries not evicted or removed, within its capacity."""

from collections import Counter

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from agent.cache.eviction import NAMES, Adaptive, Node, make_policy
from agent.cache.eviction.adaptive import SHIFT_LAST, SHIFT_MIN
from tests.harness.budget import examples

CAPACITIES = st.integers(1, 60)
# Half of the keys are in the smallest sample, so that shadow caches are evaluated within a few hundred operations.
IDENTS = st.integers(0, 60).map(lambda number: number * 8 + (number & 1) * 3)
OPERATIONS = st.lists(
    st.one_of(
        st.tuples(st.just("get"), IDENTS, st.integers(1, 9), st.sampled_from((0.5, 1.0, 40.0))),
        st.tuples(st.just("scan"), st.integers(0, 400), st.integers(1, 80), st.just(1.0)),
        st.tuples(st.just("remove"), IDENTS, st.just(0), st.just(1.0)),
        st.tuples(st.just("resize"), CAPACITIES, st.just(0), st.just(1.0)),
    ),
    max_size=120,
)


@pytest.mark.parametrize("name", NAMES)
@settings(max_examples=examples(60), deadline=None)
@given(capacity=CAPACITIES, operations=OPERATIONS)
def test_policy_matches_the_model(name: str, capacity: int, operations: list[tuple[str, int, int, float]]) -> None:
    policy = make_policy(name, capacity)
    held: dict[int, Node] = {}

    def drop(gone: list[Node]) -> None:
        for node in gone:
            assert held.pop(node.ident) is node, "only what is held can go, and once"

    def get(ident: int, size: int, cost: float) -> None:
        if ident in held:
            policy.hit(held[ident])
            return
        node = held[ident] = Node(ident, size)
        node.cost = cost
        drop(policy.insert(node))

    for kind, number, size, cost in operations:
        if kind == "get":
            get(number, size, cost)
        elif kind == "scan":
            for ident in range(number, number + size):
                get(ident * 8, 1, cost)
        elif kind == "remove" and number in held:
            policy.remove(held.pop(number))
        elif kind == "resize":
            drop(policy.resize(number))
        assert policy.used == sum(node.size for node in held.values()) <= policy.capacity
        assert {node.ident for node in _listed(policy)} == set(held)
        if isinstance(policy, Adaptive):
            _shadows_are_sound(policy, held)


def _listed(policy: object) -> list[Node]:
    found = []
    for nodes in policy.lists():  # type: ignore[attr-defined]
        node = nodes.newest
        while node is not None:
            found.append(node)
            node = node.after
    return found


def _shadows_are_sound(policy: Adaptive, held: dict[int, Node]) -> None:
    for shift in range(SHIFT_MIN, SHIFT_LAST + 1):
        assert policy._sampled[shift] == sum(node.size for node in held.values() if node.ident % (1 << shift) == 0)
    shadows, holders = policy._shadows, Counter[int]()
    for number, shadow in enumerate(shadows.each):
        places = _listed(shadow.queues)
        assert shadow.queues.used == sum(place.size for place in places) <= shadow.queues.capacity
        assert all(shadows.keys[place.ident].places[number] is place for place in places)
        holders.update(place.ident for place in places)
    assert holders == {ident: key.holders for ident, key in shadows.keys.items()}, "a key is known while a shadow holds it"
