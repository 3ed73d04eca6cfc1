"""Affinity placement by consistent hashing with bounded loads (Mirrokni, Thorup, Zadimoghaddam, SODA 2018).

A slot stays with its current owner if that has capacity, which keeps plans within their churn budget.
"""

from bisect import bisect_left
from collections.abc import Callable, Collection, Iterable, Sequence
from hashlib import blake2b
from typing import Final

from agent.core.placement.model import Loads, Member, Move, Plan, Rules, Slice, imbalance, percent
from agent.core.placement.slots import SLOTS

VNODES: Final = 160
"""Points of a member of weight 1."""
VNODES_MAX: Final = 1600
_SLOT: Final = 2**64 // SLOTS


class Ring:
    """Where each member's points lie between the slots."""

    def __init__(self, members: Iterable[Member]) -> None:
        members = list(members)
        self._names = [member.id for member in members]
        # A point is 64 bits around the ring. Its lowest ones say whose it is, so that numbers are all that is sorted.
        self._mask = (1 << len(members).bit_length()) - 1
        points: list[int] = []
        for index, member in enumerate(members):
            whole = b"".join(
                blake2b(f"{member.id}/{number}".encode()).digest()
                for number in range(max(1, min(round(member.weight * VNODES), VNODES_MAX) // 8))
            )
            points.extend(point & ~self._mask | index for point in memoryview(whole).cast("Q"))
        points.sort()
        self._points = points

    def homes(self) -> list[str]:
        """The first member from each slot on."""
        found = []
        index = 0
        for slot in range(SLOTS):
            index = bisect_left(self._points, slot * _SLOT, index)
            found.append(self._names[self._points[index if index < len(self._points) else 0] & self._mask])
        return found

    def first(self, slot: int, fits: Callable[[str], bool]) -> str:
        """The first member from the slot on that fits; empty where none does."""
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
    """Who has each slot while a plan is made."""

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
        """Nobody has room only where one slot is more than a member's share: then the least loaded has to."""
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
) -> Plan:
    """As `slicer.plan_slices`, for sets in which any member could answer and the same one should. One owner a slot."""
    slices = tuple(slices)
    members = sorted(members, key=lambda member: member.id)
    present = {member.id: member for member in members if not member.draining} or {member.id: member for member in members}
    if not present:
        return Plan("no members are available: every slot keeps its last owner", slices)
    if not spread and _is_settled(slices, present):
        return Plan("nothing to move", slices)
    ring = Ring(present.values())
    board = _SlotOwners(slices, present, loads)
    bound = 1 + 2 * rules.tolerance
    before = imbalance(slices, present, loads)
    forced = 0
    has = set(board.now) & present.keys()
    new = present.keys() - has if has else set()
    for slot in range(SLOTS):
        if board.now[slot] not in present and slot not in pinned:
            board.move(slot, board.next_with_room(ring, slot, bound))
            forced += 1
    homes = ring.homes() if new or spread else []
    given = _welcome(board, homes, new, pinned) if new else 0
    moved = _spread(board, ring, homes, bound, int(rules.churn_max * SLOTS), pinned) if spread else 0
    runs = _runs(board)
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
    why = "; ".join(reasons) or f"nothing to move: the most loaded member carries {after:.2f} times the mean"
    made = tuple(Slice(start, end, (had,) if had else (), 0, () if had == owner else (owner,)) for start, end, had, owner in runs)
    moves = tuple(
        Move(start, end, (had,) if had else (), (owner,), round(loads.of(start, end), 6), _why(had, present))
        for start, end, had, owner in runs
        if had != owner
    )
    return Plan(why, made, moves, 0, 0, round(moved / SLOTS, 6), round((forced + given) / SLOTS, 6), round(before, 4), round(after, 4))


def _is_settled(slices: Collection[Slice], present: Collection[str]) -> bool:
    """Every slot has an owner who is there, and everyone has some: found without making a ring, as it is asked each second."""
    holders = {one.owners[0] for one in slices if len(one.owners) == 1 and not one.to}
    return holders == set(present) and all(len(one.owners) == 1 and not one.to for one in slices)


def _why(had: str, present: Collection[str]) -> str:
    if not had:
        return "had no owner"
    return "nearest on the ring with room" if had in present else f"{had} is gone or leaving"


def _welcome(board: _SlotOwners, homes: Sequence[str], new: Collection[str], pinned: Collection[int]) -> int:
    """New members get the slots that are at home with them, up to their share; how many. No budget holds this up."""
    moved = 0
    for slot, home in enumerate(homes):
        if home in new and board.now[slot] != home and slot not in pinned and board.room(slot, home, 1.0):
            board.move(slot, home)
            moved += 1
    return moved


def _spread(board: _SlotOwners, ring: Ring, homes: Sequence[str], bound: float, budget: int, pinned: Collection[int]) -> int:
    """Slots go home while home has less than its share, and leave who has more than its bound. Between the two lies the room in which
    nothing moves to and fro."""
    left = budget
    for slot, home in enumerate(homes):
        if left <= 0:
            return budget
        if board.now[slot] != home and slot not in pinned and board.room(slot, home, 1.0):
            board.move(slot, home)
            left -= 1
    held: dict[str, list[int]] = {name: [] for name in board.members if board.carried[name] > board.fair[name] * bound}
    for slot, owner in enumerate(board.now):
        if owner in held:
            held[owner].append(slot)
    for name, slots in held.items():
        for slot in sorted(slots, key=lambda slot: (homes[slot] == name, slot)):
            if left <= 0 or board.carried[name] <= board.fair[name] * bound:
                break
            taker = board.next_with_room(ring, slot, 1.0)
            better = (
                board.carried[taker] / board.fair[taker] + board.load[slot] / board.fair[taker] < board.carried[name] / board.fair[name]
            )
            if taker != name and slot not in pinned and better:
                board.move(slot, taker)
                left -= 1
    return budget - left


def _runs(board: _SlotOwners) -> list[tuple[int, int, str, str]]:
    """Start, end, owner before and now of each unbroken run."""
    found: list[tuple[int, int, str, str]] = []
    start = 0
    for slot in range(1, SLOTS + 1):
        if slot == SLOTS or board.now[slot] != board.now[start] or board.before[slot] != board.before[start]:
            found.append((start, slot, board.before[start], board.now[start]))
            start = slot
    return found
