"""Both kinds of placement plan: live owners, moves within budget, determinism, convergence under steady load, and no moves for random
imbalance.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from agent.core.placement.model import Loads, Member, RebalancePlan, Rules, Slice, member_loads
from agent.core.placement.ring import plan_ring
from agent.core.placement.slots import SLOTS
from agent.fleet.control.core.sections import ShardReport
from agent.fleet.placement.handover import settle
from agent.fleet.placement.rates import Rates, base_rate, gathered
from agent.fleet.placement.slicer import plan_slices
from tests.harness.budget import examples

Planner = Callable[..., RebalancePlan]
PLANNERS: dict[str, Planner] = {"slices": plan_slices, "affinity": plan_ring}
PLANS_MAX = 40


def carried_out(plan: RebalancePlan, version: int = 1) -> tuple[Slice, ...]:
    return settle(plan.slices, version, lambda owner, one: True)


def owners(slices: Iterable[Slice]) -> list[tuple[str, ...]]:
    found: list[tuple[str, ...]] = []
    for one in slices:
        assert one.start == len(found) < one.end
        found.extend([one.owners] * (one.end - one.start))
    assert len(found) == SLOTS
    return found


weights = st.sampled_from([1.0, 1.0, 1.0, 2.0, 0.5])
members = st.dictionaries(st.integers(0, 40), st.tuples(st.sampled_from("abc"), weights, st.booleans()), min_size=1, max_size=12).map(
    lambda found: [Member(f"web-{number}", zone, f"10.0.0.{number}:80", weight, gone) for number, (zone, weight, gone) in found.items()]
)
loads = st.dictionaries(st.integers(0, SLOTS - 1), st.floats(0.0, 1000.0), max_size=60).map(Loads)


@settings(max_examples=examples(15), deadline=None)
@given(st.sampled_from(sorted(PLANNERS)), st.lists(st.tuples(members, loads), min_size=1, max_size=4), st.booleans())
def test_slots_have_live_owners_and_moves_stay_in_budget(kind: str, times: list[tuple[list[Member], Loads]], spread: bool) -> None:
    slices: tuple[Slice, ...] = ()
    for version, (there, load) in enumerate(times, 1):
        plan = PLANNERS[kind](slices, there, load, Rules(), spread=spread)
        again = PLANNERS[kind](slices, list(reversed(there)), load, Rules(), spread=spread)
        assert plan == again
        before = owners(slices) if slices else [()] * SLOTS
        slices = carried_out(plan, version)
        staying = {member.id for member in there if not member.draining} or {member.id for member in there}
        after = owners(slices)
        assert all(len(one) == 1 and one[0] in staying for one in after)
        new = staying - {name for one in before for name in one}
        of_choice = sum(1 for was, now in zip(before, after, strict=True) if was and was[0] in staying and was != now and now[0] not in new)
        assert of_choice / SLOTS <= Rules().churn_max + 1e-9
        assert of_choice <= round(plan.keys_moved * SLOTS)
        assert spread or not of_choice
        told = sum(move.end - move.start for move in plan.moves)
        assert told == sum(1 for was, now in zip(before, after, strict=True) if was != now)


@settings(max_examples=examples(8), deadline=None)
@given(st.sampled_from(sorted(PLANNERS)), members, members, loads)
def test_steady_load_converges(kind: str, first: list[Member], then: list[Member], load: Loads) -> None:
    planner = PLANNERS[kind]
    slices = carried_out(planner((), first, Loads(), Rules()))
    for _ in range(PLANS_MAX):
        plan = planner(slices, then, load, Rules())
        slices = carried_out(plan)
        if not plan.moves and not plan.splits and not plan.merges:
            break
    else:
        raise AssertionError(f"still moving after {PLANS_MAX} plans: {plan.reason}")
    assert carried_out(planner(slices, then, load, Rules())) == slices


@settings(max_examples=examples(15), deadline=None)
@given(members, loads, st.integers(2, 3))
def test_owners_of_a_slice_are_in_different_zones_where_there_are_enough(there: list[Member], load: Loads, replicas: int) -> None:
    plan = plan_slices((), there, load, Rules(replicas=replicas))
    staying = {member.id: member.zone for member in there if not member.draining} or {member.id: member.zone for member in there}
    for one in carried_out(plan):
        assert len(set(one.owners)) == min(replicas, len(staying))
        assert len({staying[owner] for owner in one.owners}) == min(replicas, len(set(staying.values())))


def test_imbalance_is_fixed_and_hot_slots_are_split_off() -> None:
    there = [Member(f"web-{number}") for number in range(5)]
    slices = carried_out(plan_slices((), there, Loads(), Rules()))
    hot = Loads({slot: 100.0 if slot < 300 else 1.0 for slot in range(0, SLOTS, 10)})
    first = plan_slices(slices, there, hot, Rules())
    assert first.imbalance_before > 1.5 > 1.1 > first.imbalance_after
    assert first.splits
    assert first.keys_moved < 0.02  # the hot range is small
    assert "web-" in first.reason and all(move.reason for move in first.moves)


def test_hot_slot_gains_owners_and_loses_them_on_cooling() -> None:
    there = [Member(f"web-{number}") for number in range(8)]
    rules = Rules(replicas_max=4)
    hot = Loads({7: 1000.0, **dict.fromkeys(range(100, SLOTS, 50), 5.0)})
    slices: tuple[Slice, ...] = ()
    for _ in range(6):
        slices = carried_out(plan_slices(slices, there, hot, rules))
    by_slot = owners(slices)
    assert len(by_slot[7]) == 4
    assert {len(one) for slot, one in enumerate(by_slot) if slot != 7} == {1}
    slices = carried_out(plan_slices(slices, there, Loads(), rules))
    assert len(owners(slices)[7]) == 1


@pytest.mark.parametrize("kind", sorted(PLANNERS))
@pytest.mark.parametrize("joining", [1, 5])
def test_new_members_get_their_share_at_once_and_nothing_else_moves(kind: str, joining: int) -> None:
    there = [Member(f"web-{number}") for number in range(5 + joining)]
    rng = Random(1)
    load = Loads({rng.randrange(SLOTS): rng.expovariate(0.1) for _ in range(4000)})
    slices: tuple[Slice, ...] = ()
    for _ in range(8):
        slices = carried_out(PLANNERS[kind](slices, there[:5], load, Rules()))
    before = owners(slices)
    plan = PLANNERS[kind](slices, there, load, Rules(), spread=False)
    slices = carried_out(plan)
    carried = member_loads(slices, {member.id: member for member in there}, load)
    fair = 1 / len(there)
    assert all(0.8 * fair < carried[member.id] < 1.1 * fair for member in there[5:]), carried
    moved = [now for was, now in zip(before, owners(slices), strict=True) if was != now]
    assert {one[0] for one in moved} == {member.id for member in there[5:]}
    assert plan.keys_forced == pytest.approx(len(moved) / SLOTS, abs=1e-6) and plan.keys_forced < 1.1 * joining * fair
    assert not PLANNERS[kind](slices, there, load, Rules(), spread=False).moves


def counted(rng: Random, slices: Iterable[Slice], each_s: float, more: Mapping[str, float]) -> Loads:
    """The measured load after a minute at this request rate per member, with `more` for some."""
    held: dict[str, list[int]] = {}
    for slot, (owner,) in enumerate(owners(slices)):
        held.setdefault(owner, []).append(slot)
    reports = []
    for name, slots in held.items():
        rates = Rates(0.0)
        for second in range(1, 61):
            count = sum(rng.random() < 0.1 for _ in range(round((each_s + more.get(name, 0.0)) * 10)))
            rates.take(Counter(rng.choices(slots, k=count)), second)
        reports.append(ShardReport(hot=tuple(rates.by_slot.items())))
    return Loads(gathered(reports), len(held) * base_rate(Rules().tolerance))


@pytest.mark.slow
@pytest.mark.parametrize("kind", sorted(PLANNERS))
@pytest.mark.parametrize("each_s", [0.3, 5.0, 50.0])
def test_random_imbalance_causes_no_moves(kind: str, each_s: float) -> None:
    rng = Random(7)
    there = [Member(f"web-{number}") for number in range(12)]
    slices: tuple[Slice, ...] = ()
    for _ in range(4):
        slices = carried_out(PLANNERS[kind](slices, there, Loads(), Rules()))
    for _ in range(10):
        plan = PLANNERS[kind](slices, there, counted(rng, slices, each_s, {}), Rules())
        slices = carried_out(plan)
        assert plan.keys_moved < 0.002 and plan.imbalance_before < 1.15, plan.reason
    plan = PLANNERS[kind](slices, there, counted(rng, slices, each_s, {"web-3": 40.0}), Rules())
    assert plan.keys_moved > 0.005 and plan.imbalance_before > 1.25 > 1.12 > plan.imbalance_after, plan.reason


def test_pinned_slots_stay_with_dead_owners() -> None:
    there = [Member(f"web-{number}") for number in range(4)]
    for planner in (partial(plan_slices, version=2), plan_ring):
        slices = carried_out(planner((), there, Loads(), Rules()))
        owner = owners(slices)[5000][0]
        plan = planner(slices, [member for member in there if member.id != owner], Loads(), Rules(), pinned={5000})
        after = owners(carried_out(plan))
        assert after[5000] == (owner,)
        others = [slot for slot, one in enumerate(after) if one == (owner,)]
        assert len(others) < SLOTS // 50


def test_exclusive_slice_moves_only_after_release() -> None:
    there = [Member(f"web-{number}") for number in range(3)]
    slices = carried_out(plan_slices((), there, Loads(), Rules(), 1))
    plan = plan_slices(slices, [Member("web-0", draining=True), *there[1:]], Loads(), Rules(), 2, spread=False)
    told = settle(plan.slices, 2, lambda owner, one: False)
    leaving = [one for one in told if one.to]
    assert leaving and all(one.owners == ("web-0",) and one.generation == 2 for one in leaving)
    after = settle(told, 3, lambda owner, one: one.start >= leaving[1].start)
    assert after[told.index(leaving[0])] == leaving[0]
    assert all(one.generation == 3 and one.owners != ("web-0",) for one in after[told.index(leaving[0]) + 1 :] if one not in told)
