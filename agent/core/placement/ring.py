"""Affinity placement by consistent hashing with bounded loads (Mirrokni, Thorup, Zadimoghaddam, SODA 2018).

A slot stays with its current owner if that has capacity, which keeps plans within their churn budget.
"""

from bisect import bisect_left
from collections.abc import Callable, Collection, Iterable, Sequence
from hashlib import blake2b
from typing import Final

from agent.core.placement.model import Loads, Member, Move, RebalancePlan, Rules, Slice, imbalance, percent
from agent.core.placement.slots import SLOTS

VNODES: Final = 160
"""Virtual nodes for a member of weight 1."""
VNODES_MAX: Final = 1600
_SLOT: Final = 2**64 // SLOTS


class Ring:
    """A hash ring that positions members' virtual nodes among the slots."""

    def __init__(self, members: Iterable[Member]) -> None:
        members = list(members)
        self._names = [member.id for member in members]
        # A point is a 64-bit ring position. Its low bits hold the member index, so only integers need sorting.
        self._mask = (1 << len(members).bit_length()) - 1
        points: list[int] = []
        for index, member in enumerate(members):
            hashes = b"".join(
                blake2b(f"{member.id}/{number}".encode()).digest()
                for number in range(max(1, min(round(member.weight * VNODES), VNODES_MAX) // 8))
            )
            points.extend(point & ~self._mask | index for point in memoryview(hashes).cast("Q"))
        points.sort()
        self._points = points

    def homes(self) -> list[str]:
        """Return each slot's preferred owner: the next member on the ring."""
        found = []
        index = 0
        for slot in range(SLOTS):
            index = bisect_left(self._points, slot * _SLOT, index)
            found.append(self._names[self._points[index if index < len(self._points) else 0] & self._mask])
        return found

    def first(self, slot: int, fits: Callable[[str], bool]) -> str:
        """Return the next member on the ring that satisfies `fits`, or an empty string."""
        points = self._points
        index = bisect_left(points, slot * _SLOT)
        refused: set[int] = set()
        for step in range(len(points)):
            owner = points[(index + step) % len(points)] & self._mask
            if owner not in refused:
                if fits(self._names[owner]):
                    return self._names[owner]
                refused.add(owner)
                if len(refused) == len(self._names):
                    break
        return ""


class _SlotOwners:
    """Slot ownership during planning."""

    def __init__(self, slices: Iterable[Slice], members: dict[str, Member], loads: Loads) -> None:
        self.members = members
        self.load = loads.of_slots()
        self.before = [""] * SLOTS
        for one in slices:
            self.before[one.start : one.end] = [(one.to or one.owners or ("",))[0]] * (one.end - one.start)
        self.now = list(self.before)
        self.carried = dict.fromkeys(members, 0.0)
        for slot, owner in enumerate(self.now):
            if owner in self.carried:
                self.carried[owner] += self.load[slot]
        weights = sum(member.weight for member in members.values())
        self.fair = {name: member.weight / weights for name, member in members.items()}
        self.share_max = max(self.fair.values())

    def move(self, slot: int, owner: str) -> None:
        if self.now[slot] in self.carried:
            self.carried[self.now[slot]] -= self.load[slot]
        self.now[slot] = owner
        self.carried[owner] += self.load[slot]

    def room(self, slot: int, owner: str, bound: float) -> bool:
        return self.carried[owner] + self.load[slot] <= self.fair[owner] * bound

    def next_with_room(self, ring: Ring, slot: int, bound: float) -> str:
        """Return the next member with spare capacity. If the slot is too hot for any, return the least loaded."""
        fits = self.load[slot] <= self.share_max * bound
        near = ring.first(slot, lambda owner: self.room(slot, owner, bound)) if fits else ""
        return near or min(self.members, key=lambda name: (self.carried[name] / self.fair[name], name))


def plan_ring(
    slices: Iterable[Slice],
    members: Iterable[Member],
    loads: Loads,
    rules: Rules,
    pinned: Collection[int] = (),
    spread: bool = True,
) -> RebalancePlan:
    """Like `slicer.plan_slices`, but for affinity sets, with one owner per slot."""
    slices = tuple(slices)
    members = sorted(members, key=lambda member: member.id)
    present = {member.id: member for member in members if not member.draining} or {member.id: member for member in members}
    if not present:
        return RebalancePlan("no members are available: every slot keeps its last owner", slices)
    if not spread and _is_settled(slices, present):
        return RebalancePlan("nothing to move", slices)
    ring = Ring(present.values())
    assignment = _SlotOwners(slices, present, loads)
    bound = 1 + 2 * rules.tolerance
    before = imbalance(slices, present, loads)
    forced = 0
    has = set(assignment.now) & present.keys()
    new = present.keys() - has if has else set()
    for slot in range(SLOTS):
        if assignment.now[slot] not in present and slot not in pinned:
            assignment.move(slot, assignment.next_with_room(ring, slot, bound))
            forced += 1
    homes = ring.homes() if new or spread else []
    given = _fill_new_members(assignment, homes, new, pinned) if new else 0
    moved = _rebalance(assignment, ring, homes, bound, int(rules.churn_max * SLOTS), pinned) if spread else 0
    runs = _runs(assignment)
    after = imbalance((Slice(start, end, (owner,)) for start, end, _, owner in runs), present, loads)
    reasons = []
    if forced:
        reasons.append(f"{percent(forced / SLOTS)} of the keys had an owner that is gone or leaving, or none")
    if given:
        reasons.append(f"{percent(given / SLOTS)} of the keys move to new members")
    if moved:
        reasons.append(
            f"{percent(moved / SLOTS)} of the keys move to preferred members with spare capacity, or away from overloaded members"
        )
    reason = "; ".join(reasons) or f"nothing to move: the most loaded member carries {after:.2f} times the mean"
    planned = tuple(
        Slice(start, end, (previous,) if previous else (), 0, () if previous == owner else (owner,)) for start, end, previous, owner in runs
    )
    moves = tuple(
        Move(start, end, (previous,) if previous else (), (owner,), round(loads.of(start, end), 6), _move_reason(previous, present))
        for start, end, previous, owner in runs
        if previous != owner
    )
    return RebalancePlan(
        reason, planned, moves, 0, 0, round(moved / SLOTS, 6), round((forced + given) / SLOTS, 6), round(before, 4), round(after, 4)
    )


def _is_settled(slices: Collection[Slice], present: Collection[str]) -> bool:
    """Whether every slot has a live owner and every member has slots. Runs every second, so it avoids building a ring."""
    holders = {one.owners[0] for one in slices if len(one.owners) == 1 and not one.to}
    return holders == set(present) and all(len(one.owners) == 1 and not one.to for one in slices)


def _move_reason(previous: str, present: Collection[str]) -> str:
    if not previous:
        return "had no owner"
    return "nearest on the ring with room" if previous in present else f"{previous} is gone or leaving"


def _fill_new_members(assignment: _SlotOwners, homes: Sequence[str], new: Collection[str], pinned: Collection[int]) -> int:
    """Give new members their preferred slots up to their share, ignoring the churn budget. Return the number moved."""
    moved = 0
    for slot, preferred in enumerate(homes):
        if preferred in new and assignment.now[slot] != preferred and slot not in pinned and assignment.room(slot, preferred, 1.0):
            assignment.move(slot, preferred)
            moved += 1
    return moved


def _rebalance(assignment: _SlotOwners, ring: Ring, homes: Sequence[str], bound: float, budget: int, pinned: Collection[int]) -> int:
    """Move slots to their preferred owner while it is below its share, and away from members above their bound.

    The gap between the two limits prevents oscillation.
    """
    remaining = budget
    for slot, preferred in enumerate(homes):
        if remaining <= 0:
            return budget
        if assignment.now[slot] != preferred and slot not in pinned and assignment.room(slot, preferred, 1.0):
            assignment.move(slot, preferred)
            remaining -= 1
    held: dict[str, list[int]] = {name: [] for name in assignment.members if assignment.carried[name] > assignment.fair[name] * bound}
    for slot, owner in enumerate(assignment.now):
        if owner in held:
            held[owner].append(slot)
    for name, slots in held.items():
        for slot in sorted(slots, key=lambda slot: (homes[slot] == name, slot)):
            if remaining <= 0 or assignment.carried[name] <= assignment.fair[name] * bound:
                break
            target = assignment.next_with_room(ring, slot, 1.0)
            better = (
                assignment.carried[target] / assignment.fair[target] + assignment.load[slot] / assignment.fair[target]
                < assignment.carried[name] / assignment.fair[name]
            )
            if target != name and slot not in pinned and better:
                assignment.move(slot, target)
                remaining -= 1
    return budget - remaining


def _runs(assignment: _SlotOwners) -> list[tuple[int, int, str, str]]:
    """Return (start, end, old owner, new owner) for each contiguous run."""
    found: list[tuple[int, int, str, str]] = []
    start = 0
    for slot in range(1, SLOTS + 1):
        if slot == SLOTS or assignment.now[slot] != assignment.now[start] or assignment.before[slot] != assignment.before[start]:
            found.append((start, slot, assignment.before[start], assignment.now[start]))
            start = slot
    return found
