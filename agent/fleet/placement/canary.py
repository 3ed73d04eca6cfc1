"""Divides a set's slots between two versions of its owners, and plans each range on its own."""

from collections.abc import Callable, Iterable, Sequence
from typing import Final

from msgspec.structs import replace

from agent.core.placement.model import Loads, Member, Move, RebalancePlan, Slice, percent
from agent.core.placement.slots import SLOTS

Planner = Callable[[Sequence[Slice], Sequence[Member], Loads, range], RebalancePlan]
"""Plans the slices of a range of slots."""
STEP: Final = "a step of the rollout"


def first_canary_slot(share: float) -> int:
    """The canary has the slots from this one up, so each step only adds to its keys."""
    return min(round((1.0 - share) * SLOTS), SLOTS - 1) if share > 0.0 else SLOTS


def plan_versions(
    slices: Iterable[Slice], stable: Sequence[Member], canary: Sequence[Member], boundary: int, loads: Loads, plan_range: Planner
) -> RebalancePlan:
    """Place the slots below `boundary` on `stable`, and the others on `canary`."""
    slices = tuple(slices)
    plans = []
    for slots, members, others in ((range(boundary), stable, canary), (range(boundary, SLOTS), canary, stable)):
        if slots:
            plan = plan_range(_within(slices, slots), members, loads.relative_to(slots.start, slots.stop), slots)
            plans.append(_of_whole_set(plan, slots, {member.id for member in others}, loads))
    moves = tuple(move for plan in plans for move in plan.moves)
    stepped = sum(move.end - move.start for move in moves if move.reason == STEP)
    reasons = [plan.reason for plan in plans if any(move.reason != STEP for move in plan.moves)]
    if stepped:
        reasons.insert(0, f"{percent(stepped / SLOTS)} of the keys change version, and the canary is due {percent(1 - boundary / SLOTS)}")
    return RebalancePlan(
        reason="; ".join(reasons) or plans[0].reason,
        slices=tuple(one for plan in plans for one in plan.slices),
        moves=moves,
        splits=sum(plan.splits for plan in plans),
        merges=sum(plan.merges for plan in plans),
        keys_moved=round(sum(plan.keys_moved for plan in plans), 6),
        keys_forced=round(sum(plan.keys_forced for plan in plans), 6),
        imbalance_before=max(plan.imbalance_before for plan in plans),
        imbalance_after=max(plan.imbalance_after for plan in plans),
    )


def _within(slices: Iterable[Slice], slots: range) -> tuple[Slice, ...]:
    clipped = (replace(one, start=max(one.start, slots.start), end=min(one.end, slots.stop)) for one in slices)
    return tuple(one for one in clipped if one.start < one.end)


def _of_whole_set(plan: RebalancePlan, slots: range, other_version: set[str], loads: Loads) -> RebalancePlan:
    """Restate a range's plan: its loads as shares of the set's, and the other version's owners as replaced instead of gone."""

    def restated(move: Move) -> Move:
        reason = STEP if other_version.intersection(move.before) else move.reason
        return replace(move, load=round(loads.of(move.start, move.end), 6), reason=reason)

    return replace(plan, slices=_within(plan.slices, slots), moves=tuple(map(restated, plan.moves)))
