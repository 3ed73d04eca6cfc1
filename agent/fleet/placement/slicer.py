"""Load-based slice placement with Slicer's weighted move (Adya et al., OSDI 2016, section 4.4).

1. Reassign the slices of dead and leaving members to the least loaded.
2. Merge cold neighbours if there are too many slices.
3. Split hot slices.
4. Give empty members their share.
5. From the busiest member, move the slice that removes the most imbalance per key, until the spread is small or the churn budget is
   spent. Only this step is budgeted, so new members never sit idle.

Planning is deterministic. Steps 4 and 5 always reduce the sum of squared loads, so a steady load converges.
"""

from bisect import bisect_left, insort
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final

from agent.core.placement.model import Loads, Member, Move, RebalancePlan, Rules, Slice, imbalance, percent
from agent.core.placement.slots import SLOTS

HOT: Final = 2.0
"""A slice is split above this multiple of the mean slice load."""
SLICES_MAX: Final = 4096
"""Maximum slices per set. Such a map is about 20 KB."""
GAIN_MIN: Final = 0.002
"""Minimum reduction in the busier member's load, as a fraction of the mean. A smaller gain is not worth a cold cache."""
SLOT_LOAD_SHARE_MAX: Final = 0.5
"""A slot above this fraction of a member's fair load gets another owner, if the policy allows."""
NAMES_MAX: Final = 3
"""Maximum members named in a reason."""


class DraftSlice:
    """A mutable slice."""

    __slots__ = ("before", "end", "generation", "load", "owners", "start", "to", "why")

    def __init__(self, one: Slice, load: float) -> None:
        self.start = one.start
        self.end = one.end
        self.owners = one.to or one.owners  # treat a handover in progress as complete
        self.generation = one.generation
        self.to = one.to
        self.load = load
        self.before = one.owners
        self.why = ""

    @property
    def share(self) -> float:
        """The slice's fraction of the key space."""
        return (self.end - self.start) / SLOTS


class Draft:
    """A mutable draft of an assignment during planning: slices, their owners, and members sorted by load.

    `members` excludes draining members, unless all are draining. `order` holds (weighted load, ID) in ascending order.
    """

    def __init__(self, slices: Iterable[Slice], members: Iterable[Member], loads: Loads, pinned: Collection[int], version: int) -> None:
        present = sorted(members, key=lambda member: member.id)
        self.members: Mapping[str, Member] = {member.id: member for member in present if not member.draining} or {
            member.id: member for member in present
        }
        self.loads = loads
        self.version = version
        self.pieces = [DraftSlice(one, loads.of(one.start, one.end)) for one in slices]
        marks = bytearray(SLOTS)
        for slot in pinned:
            marks[slot] = 1
        self.pinned = {id(piece) for piece in self.pieces if 1 in marks[piece.start : piece.end]}
        self.held: dict[str, list[DraftSlice]] = {name: [] for name in self.members}
        self.carried = dict.fromkeys(self.members, 0.0)
        for piece in self.pieces:
            for owner in piece.owners:
                if owner in self.held:
                    self.held[owner].append(piece)
                    self.carried[owner] += piece.load / len(piece.owners)
        self.order = sorted((self.relative(name), name) for name in self.members)
        self.new = {name for name, pieces in self.held.items() if not pieces} if any(self.held.values()) else set()
        """Members without slices, provided that some other member has any."""

    @property
    def mean(self) -> float:
        """The load of a member of weight 1 under perfect balance."""
        return sum(self.carried.values()) / sum(member.weight for member in self.members.values())

    def relative(self, name: str) -> float:
        return self.carried[name] / self.members[name].weight

    def zones_of(self, piece: DraftSlice, excluding: str = "") -> set[str]:
        """Return the zones of the slice's owners. A member without a zone counts as its own zone."""
        return {self.members[owner].zone or owner for owner in piece.owners if owner in self.members and owner != excluding}

    def place_for(self, piece: DraftSlice, excluding: str = "") -> str:
        """Return the least loaded non-owner, preferably in a zone without another owner. Empty if there is none."""
        taken = self.zones_of(piece, excluding)
        fallback = ""
        for _, name in self.order:
            if name in piece.owners:
                continue
            if (self.members[name].zone or name) not in taken:
                return name
            fallback = fallback or name
        return fallback

    def set_owners(self, piece: DraftSlice, owners: Sequence[str], why: str) -> None:
        """Reassign a slice and update the members' loads."""
        touched = {name for name in (*piece.owners, *owners) if name in self.members}
        for name in touched:
            del self.order[bisect_left(self.order, (self.relative(name), name))]
        for name in piece.owners:
            if name in self.members:
                self.held[name].remove(piece)
                self.carried[name] -= piece.load / len(piece.owners)
        piece.owners = tuple(owners)
        piece.why = why
        for name in piece.owners:
            if name in self.members:
                self.held[name].append(piece)
                self.carried[name] += piece.load / len(piece.owners)
        for name in touched:
            insort(self.order, (self.relative(name), name))

    def cut(self, piece: DraftSlice) -> None:
        """Split a slice at its load midpoint. Member loads do not change."""
        at = self.loads.middle(piece.start, piece.end)
        other = DraftSlice(Slice(at, piece.end, piece.before, piece.generation), self.loads.of(at, piece.end))
        other.owners, other.to, other.why = piece.owners, piece.to, piece.why
        piece.end = at
        piece.load = self.loads.of(piece.start, at)
        self.pieces.insert(self.pieces.index(piece) + 1, other)
        for owner in piece.owners:
            if owner in self.held:
                self.held[owner].append(other)

    def join(self, piece: DraftSlice, following: DraftSlice) -> None:
        """Merge two adjacent slices with the same owners."""
        piece.end = following.end
        piece.load += following.load
        piece.generation = max(piece.generation, following.generation)
        self.pieces.remove(following)
        for owner in following.owners:
            if owner in self.held:
                self.held[owner].remove(following)

    def moves(self) -> tuple[Move, ...]:
        """Return the planned ownership changes."""
        return tuple(
            Move(piece.start, piece.end, piece.before, piece.owners, round(piece.load, 6), piece.why)
            for piece in self.pieces
            if piece.why and set(piece.owners) != set(piece.before)
        )

    def slices(self) -> tuple[Slice, ...]:
        """Return the current assignment, with the planned owners in `to`."""
        found = []
        for piece in self.pieces:
            to = () if set(piece.owners) == set(piece.before) else piece.owners
            generation = piece.generation if bool(to) == bool(piece.to) else self.version
            found.append(Slice(piece.start, piece.end, piece.before, generation, to))
        return tuple(found)


def plan_slices(
    slices: Iterable[Slice],
    members: Iterable[Member],
    loads: Loads,
    rules: Rules,
    version: int = 1,
    pinned: Collection[int] = (),
    spread: bool = True,
) -> RebalancePlan:
    """Plan the map with the given `version`.

    `pinned` slots stay with their owners, even dead ones. Without `spread`, only membership changes are handled.
    """
    slices = tuple(slices)
    members = tuple(members)
    if not members:
        return RebalancePlan("no members are available: every slice keeps its last owner", slices)
    if not slices:
        slices = first_cut(len(members), rules)
    draft = Draft(slices, members, loads, pinned, version)
    before = imbalance((Slice(piece.start, piece.end, piece.before) for piece in draft.pieces), draft.members, loads)
    reasons = []
    forced = _reassign(draft, members, rules)
    if forced:
        reasons.append(f"{percent(forced)} of the keys had owners that are gone, leaving or too few")
    merges = _merge(draft, rules) if spread else 0
    splits = _split_hot(draft, rules) if spread or draft.new else 0
    given = _fill_new_members(draft, rules)
    if given:
        forced += given
        reasons.append(f"{percent(given)} of the keys move to new members: {_names(draft.new)}")
    moved = 0.0
    if spread:
        hottest = draft.order[-1]
        moved = _rebalance(draft, rules)
        if moved:
            above = hottest[0] / draft.mean
            reasons.append(f"{hottest[1]} carried {above:.2f} times the mean: {percent(moved)} of the keys move to even it out")
    after = imbalance((Slice(piece.start, piece.end, piece.owners) for piece in draft.pieces), draft.members, loads)
    reason = "; ".join(reasons) or f"nothing to move: the most loaded member carries {after:.2f} times the mean"
    return RebalancePlan(
        reason, draft.slices(), draft.moves(), splits, merges, round(moved, 6), round(forced, 6), round(before, 4), round(after, 4)
    )


def first_cut(members: int, rules: Rules) -> tuple[Slice, ...]:
    """Return equal, unowned slices."""
    count = min(members * rules.slices_per_member_min, SLICES_MAX, SLOTS)
    return tuple(Slice(number * SLOTS // count, (number + 1) * SLOTS // count) for number in range(count))


def _reassign(draft: Draft, members: Collection[Member], rules: Rules) -> float:
    """Assign slices that lack owners, heaviest first so light ones fill the gaps. Return the fraction of keys moved."""
    leaving = {member.id for member in members if member.draining}
    forced = 0.0
    for piece in sorted(draft.pieces, key=lambda piece: (-piece.load, piece.start)):
        if id(piece) in draft.pinned and piece.owners:
            continue
        stay = [owner for owner in piece.owners if owner in draft.members]
        wanted = min(_owners_wanted(draft, piece, rules), len(draft.members))
        if len(stay) == len(piece.owners) == wanted:
            continue
        gone = [owner for owner in piece.owners if owner not in draft.members]
        reason = f"{', '.join(gone)} {'is leaving' if leaving.issuperset(gone) else 'is gone'}" if gone else "had no owner"
        if not gone and piece.owners:
            reason = f"{wanted} owners are required, and it had {len(piece.owners)}"
        if gone or len(stay) < wanted:
            forced += piece.share
        draft.set_owners(piece, stay[:wanted], reason)
        while len(piece.owners) < wanted:
            draft.set_owners(piece, (*piece.owners, draft.place_for(piece)), reason)
    return forced


def _owners_wanted(draft: Draft, piece: DraftSlice, rules: Rules) -> int:
    """Return a slice's owner count, which is higher for a single hot slot. It falls only when half as many would suffice."""
    if rules.replicas_max <= rules.replicas or piece.end - piece.start > 1:
        return rules.replicas
    fair = 1.0 / sum(member.weight for member in draft.members.values())
    wanted = int(piece.load / (fair * SLOT_LOAD_SHARE_MAX)) + 1
    if wanted < len(piece.owners) and piece.load / (fair * SLOT_LOAD_SHARE_MAX) * 2 >= len(piece.owners) - 1:
        wanted = len(piece.owners)
    return min(max(wanted, rules.replicas), rules.replicas_max)


def _merge(draft: Draft, rules: Rules) -> int:
    """While there are too many slices, merge neighbours that have the same owners and a combined load below the mean."""
    surplus = len(draft.pieces) - min(len(draft.members) * rules.slices_per_member_max // 2, SLICES_MAX // 2)
    if surplus <= 0:
        return 0
    mean = 1.0 / len(draft.pieces)
    merges = 0
    index = 0
    while merges < surplus and index + 1 < len(draft.pieces):
        piece, following = draft.pieces[index], draft.pieces[index + 1]
        alike = piece.owners == following.owners and piece.before == following.before and piece.to == following.to
        if alike and piece.load + following.load < mean and draft.pinned.isdisjoint((id(piece), id(following))):
            draft.join(piece, following)
            merges += 1
        else:
            index += 1
    return merges


def _split_hot(draft: Draft, rules: Rules) -> int:
    """Split hot slices, and the heaviest ones while there are too few to balance with."""
    maximum = min(len(draft.members) * rules.slices_per_member_max, SLICES_MAX)
    least = min(len(draft.members) * rules.slices_per_member_min, SLICES_MAX)
    splits = 0
    waiting = sorted((piece for piece in draft.pieces if piece.end - piece.start > 1), key=_split_order)
    while waiting and len(draft.pieces) < maximum:
        piece = waiting.pop()
        if piece.load <= HOT / len(draft.pieces) and len(draft.pieces) >= least:
            break
        if id(piece) in draft.pinned:
            continue
        draft.cut(piece)
        splits += 1
        for part in (piece, draft.pieces[draft.pieces.index(piece) + 1]):
            if part.end - part.start > 1:
                insort(waiting, part, key=_split_order)
    return splits


def _split_order(piece: DraftSlice) -> tuple[float, int]:
    return piece.load, -piece.start


def _names(names: Collection[str]) -> str:
    """Format a list of names, truncated to `NAMES_MAX`."""
    first = sorted(names)[:NAMES_MAX]
    return ", ".join(first) + (f" and {len(names) - len(first)} others" if len(names) > len(first) else "")


def _fill_new_members(draft: Draft, rules: Rules) -> float:
    """Give new members their share, one slice at a time from the busiest member. Return the fraction of keys moved."""
    single = {name for name, pieces in draft.held.items() if len(pieces) < 2}  # no slice to spare
    if len(single) == len(draft.members):
        return 0.0
    moved = 0
    mean = draft.mean
    waiting = set(draft.new)
    stuck: dict[tuple[str, float], set[str]] = {}
    while waiting:
        name = min(waiting, key=lambda name: (draft.relative(name), name))
        target = draft.members[name]
        alike = stuck.setdefault((target.zone, target.weight), set(single))
        found = _next_move(draft, SLOTS, mean, alike, name) if draft.relative(name) < mean * (1 - rules.tolerance) else None
        if found is None:
            waiting.remove(name)
            continue
        _apply_move(draft, *found, f"{name} is new and had no slices")
        moved += found[0].end - found[0].start
    return moved / SLOTS


def _rebalance(draft: Draft, rules: Rules) -> float:
    """Rebalance with weighted moves within the churn budget. Return the fraction of keys moved."""
    left = int(rules.churn_max * SLOTS)
    moved = 0
    mean = draft.mean
    stuck: set[str] = set()
    while left > 0:
        least = mean * (1 + rules.tolerance) if draft.order[0][0] >= mean * (1 - 2 * rules.tolerance) else 0.0
        found = _next_move(draft, left, mean, stuck, least=least)
        if found is None:
            break
        piece, source, target = found
        reason = f"{source} carries {draft.relative(source) / mean:.2f} times the mean, {target} {draft.relative(target) / mean:.2f}"
        _apply_move(draft, piece, source, target, reason)
        left -= piece.end - piece.start
        moved += piece.end - piece.start
    return moved / SLOTS


def _apply_move(draft: Draft, piece: DraftSlice, source: str, target: str, reason: str) -> None:
    draft.set_owners(piece, [target if owner == source else owner for owner in piece.owners], reason)


def _next_move(
    draft: Draft, slots_max: int, mean: float, stuck: set[str], to: str = "", least: float = 0.0
) -> tuple[DraftSlice, str, str] | None:
    """Return (slice, source, target) for the busiest member above `least` that has a useful move.

    The target is `to`, or else the least loaded member. `stuck` collects sources without a move; targets only gain load, so they need no
    second check.
    """
    for load, source in reversed(draft.order):
        if load <= least:
            break
        if source in stuck:
            continue
        found = _best_move(draft, source, slots_max, mean, to)
        if found is not None:
            return found[0], source, found[1]
        stuck.add(source)
    return None


def _best_move(draft: Draft, source: str, slots_max: int, mean: float, to: str) -> tuple[DraftSlice, str] | None:
    """Return the move from `source` that most reduces the higher of the two members' loads per slot moved."""
    best: tuple[float, int, DraftSlice, str] | None = None
    high = draft.relative(source)
    giver_weight = draft.members[source].weight
    for piece in draft.held[source]:
        size = piece.end - piece.start
        if size > slots_max or piece.why or piece.to or id(piece) in draft.pinned:
            continue  # a slice moves at most once per plan, and a handover is not reversed
        target = to or (draft.order[0][1] if len(piece.owners) == 1 else draft.place_for(piece, source))
        if not target or target in piece.owners or (len(piece.owners) > 1 and _shares_zone(draft, piece, source, target)):
            continue
        low = draft.relative(target)
        part = piece.load / len(piece.owners)
        gain = high - max(high - part / giver_weight, low + part / draft.members[target].weight)
        score = (gain / size, -piece.start)
        if gain > GAIN_MIN * mean and (best is None or score > best[:2]):
            best = (*score, piece, target)
    return (best[2], best[3]) if best is not None else None


def _shares_zone(draft: Draft, piece: DraftSlice, source: str, target: str) -> bool:
    """Whether the move would newly put two owners in the same zone."""
    rest = draft.zones_of(piece, source)
    return (draft.members[target].zone or target) in rest and (draft.members[source].zone or source) not in rest
