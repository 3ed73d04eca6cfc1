"""The rebalance planner's moves and invariants."""

from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from agent.cache.redis.cluster.load import Measures, SlotLoad, carried, weights
from agent.cache.redis.cluster.plan import Rules, SlotMovePlan, Target, plan
from agent.cache.redis.cluster.slots import SLOTS
from tests.harness.budget import examples


def even(*ids: str) -> list[str]:
    return [ids[slot * len(ids) // SLOTS] for slot in range(SLOTS)]


def targets(*ids: str) -> list[Target]:
    return [Target(id_, id_) for id_ in ids]


def carry_out(owners: list[str], found: SlotMovePlan) -> list[str]:
    after = list(owners)
    for move in found.moves:
        assert after[move.slot] == move.source
        after[move.slot] = move.target
    return after


def test_balanced_cluster_is_unchanged() -> None:
    found = plan(even("a", "b", "c"), {}, targets("a", "b", "c"))
    assert found.moves == ()
    assert found.reasons == ("every node is within 10% of its fair share",)


def test_an_empty_node_gets_its_share_and_no_node_gives_more_than_it_must() -> None:
    owners = even("a", "b", "c")
    found = plan(owners, {}, targets("a", "b", "c", "d"))
    after = carry_out(owners, found)
    assert all(abs(node.over) <= 0.05 + 1e-3 for node in found.after)
    assert {move.target for move in found.moves} == {"d"}
    assert len(found.moves) == sum(1 for owner in after if owner == "d") <= SLOTS // 4


def test_a_node_that_is_drained_gives_everything_evenly() -> None:
    owners = even("a", "b", "c")
    found = plan(owners, {}, [Target("a", "a"), Target("b", "b", capacity=0.0), Target("c", "c")])
    after = carry_out(owners, found)
    assert "b" not in after
    assert abs(after.count("a") - after.count("c")) < SLOTS * 0.1
    assert len(found.moves) == owners.count("b")


def test_the_heaviest_slot_that_does_not_overshoot_moves_first() -> None:
    owners = even("a", "b")
    loads = {0: SlotLoad(ops=480), 1: SlotLoad(ops=290), 2: SlotLoad(ops=20), 3: SlotLoad(ops=10), SLOTS - 1: SlotLoad(ops=200)}
    found = plan(owners, loads, targets("a", "b"))
    assert [move.slot for move in found.moves] == [1]
    assert found.imbalance_before > 0.4
    assert found.imbalance_after < 0.1


def test_between_equally_hot_slots_the_smaller_moves() -> None:
    owners = even("a", "b")
    loads = {0: SlotLoad(bytes=10_000_000, ops=250), 1: SlotLoad(bytes=1_000, ops=250), 2: SlotLoad(ops=500), SLOTS - 1: SlotLoad(ops=500)}
    found = plan(owners, loads, targets("a", "b"), Rules(measures=Measures(keys=0, bytes=0, ops=1)))
    assert [move.slot for move in found.moves] == [1]


def test_very_hot_slot_is_reported_and_isolated() -> None:
    owners = even("a", "b", "c")
    loads = {0: SlotLoad(ops=900), **{slot: SlotLoad(ops=10) for slot in range(1, 11)}}
    found = plan(owners, loads, targets("a", "b", "c"))
    assert 0 not in {move.slot for move in found.moves}
    assert set(range(1, 11)) <= {move.slot for move in found.moves}
    assert any(line.startswith("slot 0 alone carries 8") and "split or replicated" in line for line in found.reasons), found.reasons


def test_pinned_and_foreign_slots_stay() -> None:
    owners = even("a", "b", "stranger")
    loads = {slot: SlotLoad(keys=100) for slot in range(5)}
    found = plan(owners, loads, targets("a", "b"), pinned=frozenset({0, 1}))
    assert not {0, 1} & {move.slot for move in found.moves}
    assert {move.source for move in found.moves} == {"a"}


def test_full_node_receives_nothing() -> None:
    owners = ["a"] * SLOTS
    loads = {slot: SlotLoad(keys=1, bytes=1_000) for slot in range(1_000)}
    found = plan(owners, loads, [Target("a", "a"), Target("b", "b", room=10_000), Target("c", "c", room=0)])
    moved = {to: sum(move.bytes for move in found.moves if move.target == to) for to in "bc"}
    assert moved["b"] <= 10_000
    assert moved["c"] == 0
    assert any("lack free memory" in line for line in found.reasons)


def test_exhausted_budget_is_reported() -> None:
    owners = even("a", "b", "c")
    found = plan(owners, {}, targets("a", "b", "c", "d"), Rules(slots_max=10))
    assert len(found.moves) == 10
    assert "the budget of 10 slots is used up" in found.reasons[-1]


def test_capacities_are_kept() -> None:
    owners = even("a", "b")
    found = plan(owners, {}, [Target("a", "a", capacity=3.0), Target("b", "b", capacity=1.0)])
    after = carry_out(owners, found)
    assert 0.71 < after.count("a") / SLOTS < 0.79


def test_draining_every_node_is_rejected() -> None:
    with pytest.raises(ValueError, match="no node is left"):
        plan(even("a"), {}, [Target("a", "a", capacity=0.0)])


@st.composite
def clusters(draw: st.DrawFn) -> tuple[list[str], dict[int, SlotLoad], list[Target], Rules, frozenset[int]]:
    random = Random(draw(st.integers(0, 2**32)))
    ids = [f"n{number}" for number in range(draw(st.integers(1, 6)))]
    cuts = sorted(random.randrange(SLOTS) for _ in range(draw(st.integers(0, 12))))
    owners: list[str] = []
    for first, last in zip([0, *cuts], [*cuts, SLOTS], strict=True):
        owners.extend([random.choice(ids)] * (last - first))
    skew = draw(st.sampled_from([0.5, 1.0, 3.0]))
    loads = {}
    for _ in range(draw(st.integers(0, 300))):
        heavy = int(random.paretovariate(skew)) % 10**9
        loads[random.randrange(SLOTS)] = SlotLoad(keys=heavy % 1_000, bytes=heavy * 100, ops=float(random.randrange(100)))
    capacities = draw(st.lists(st.sampled_from([0.0, 1.0, 1.0, 2.0]), min_size=len(ids), max_size=len(ids)))
    capacities[0] = 1.0
    nodes = [Target(id_, id_, capacity) for id_, capacity in zip(ids, capacities, strict=True)]
    rules = Rules(
        tolerance=draw(st.sampled_from([0.02, 0.1, 0.3])),
        slots_max=draw(st.sampled_from([0, 7, 200, SLOTS])),
        bytes_max=draw(st.sampled_from([None, 0, 1_000_000])),
    )
    return owners, loads, nodes, rules, frozenset(random.sample(range(SLOTS), draw(st.sampled_from([0, 100, 4_000]))))


@settings(max_examples=examples(15), deadline=None)
@given(clusters())
def test_plan_never_worsens_stays_in_budget_and_converges(
    case: tuple[list[str], dict[int, SlotLoad], list[Target], Rules, frozenset[int]],
) -> None:
    owners, loads, nodes, rules, pinned = case
    found = plan(owners, loads, nodes, rules, pinned)
    after = carry_out(owners, found)
    slots = [move.slot for move in found.moves]
    assert len(slots) == len(set(slots)) <= rules.slots_max
    assert not pinned & set(slots)
    assert rules.bytes_max is None or found.bytes <= rules.bytes_max
    assert set(after) <= {node.id for node in nodes}
    taking = {node.id: node.capacity for node in nodes if node.capacity > 0}
    assert all(move.target in taking for move in found.moves)
    weight = weights(loads, rules.measures)

    def furthest(map_: list[str]) -> float:
        load = carried(map_, weight)
        return max(load.get(id_, 0.0) / capacity for id_, capacity in taking.items())

    drained = any(move.source not in taking for move in found.moves)
    if not drained:
        assert furthest(after) <= furthest(owners) + 1e-9
    assert plan(owners, loads, nodes, rules, pinned) == found
    again = plan(after, loads, nodes, Rules(rules.tolerance, SLOTS, None, rules.measures), pinned)
    if rules.slots_max == SLOTS and rules.bytes_max is None:
        assert again.moves == ()
