"""Load-based slice placement with Slicer's weighted move (Adya et al., OSDI 2016, section 4.4).

1. Reassign the slices of dead and leaving members to the least loaded.
2. Merge cold neighbours if there are too many slices.
3. Split hot slices.
4. Give empty members their share.
5. From the busiest member, move the slice that removes the most imbalance per key, until the spread is small or the churn budget is
   spent. Only this step is budgeted, so new members never sit idle.

Planning is deterministic. Steps 4 and 5 always reduce the sum of squared loads, so a steady load converges.
"""

from collections.abc import Collection, Iterable
from typing import Final

from agent.core.placement.draft import Draft, DraftSlice
from agent.core.placement.model import Loads, Member, Plan, Rules, Slice, imbalance, percent
from agent.core.placement.slots import SLOTS

HOT: Final = 2.0
"""A slice with this many times the mean slice's load is cut."""
SLICES_MAX: Final = 4096
"""Of a set; a map of so many is some 20 KB."""
GAIN_MIN: Final = 0.002
"""What a move has to take off the higher of two members, as a share of the mean load: less is not worth a cold cache."""
CARRY_MAX: Final = 0.5
"""A slot that is more than this share of a member's fair load gets another owner, where it may have several."""
NAMES_MAX: Final = 3
"""Members that a reason names."""


def plan_slices(
    slices: Iterable[Slice],
    members: Iterable[Member],
    loads: Loads,
    rules: Rules,
    version: int = 1,
    pinned: Collection[int] = (),
    spread: bool = True,
) -> Plan:
    """version: of the map that this becomes. pinned: slots that stay where they are, even with the dead. spread: False only does what
    members that come and go want at once."""
    slices = tuple(slices)
    members = tuple(members)
    if not members:
        return Plan("no members are available: every slice keeps its last owner", slices)
    if not slices:
        slices = first_cut(len(members), rules)
    draft = Draft(slices, members, loads, pinned, version)
    before = imbalance((Slice(piece.start, piece.end, piece.before) for piece in draft.pieces), draft.members, loads)
    reasons = []
    forced = _rehouse(draft, members, rules)
    if forced:
        reasons.append(f"{percent(forced)} of the keys had owners that are gone, leaving or too few")
    merges = _merge(draft, rules) if spread else 0
    splits = _cut_hot(draft, rules) if spread or draft.new else 0
    given = _welcome(draft, rules)
    if given:
        forced += given
        reasons.append(f"{percent(given)} of the keys move to new members: {_names(draft.new)}")
    moved = 0.0
    if spread:
        hottest = draft.order[-1]
        moved = _even_out(draft, rules)
        if moved:
            above = hottest[0] / draft.mean
            reasons.append(f"{hottest[1]} carried {above:.2f} times the mean: {percent(moved)} of the keys move to even it out")
    after = imbalance((Slice(piece.start, piece.end, piece.owners) for piece in draft.pieces), draft.members, loads)
    why = "; ".join(reasons) or f"nothing to move: the most loaded member carries {after:.2f} times the mean"
    return Plan(why, draft.slices(), draft.moves(), splits, merges, round(moved, 6), round(forced, 6), round(before, 4), round(after, 4))


def first_cut(members: int, rules: Rules) -> tuple[Slice, ...]:
    """Even slices that nobody has yet."""
    count = min(members * rules.slices_per_member_min, SLICES_MAX, SLOTS)
    return tuple(Slice(number * SLOTS // count, (number + 1) * SLOTS // count) for number in range(count))


def _rehouse(draft: Draft, members: Collection[Member], rules: Rules) -> float:
    """Owners for what lacks them; the share of keys that this moves. The heaviest are placed first, so that the light ones even it out."""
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
        why = f"{', '.join(gone)} {'is leaving' if leaving.issuperset(gone) else 'is gone'}" if gone else "had no owner"
        if not gone and piece.owners:
            why = f"{wanted} owners are required, and it had {len(piece.owners)}"
        if gone or len(stay) < wanted:
            forced += piece.share
        draft.set_owners(piece, stay[:wanted], why)
        while len(piece.owners) < wanted:
            draft.set_owners(piece, (*piece.owners, draft.place_for(piece)), why)
    return forced


def _owners_wanted(draft: Draft, piece: DraftSlice, rules: Rules) -> int:
    """More than usual for a single slot that one member cannot well carry; back to fewer only when half of that would do."""
    if rules.replicas_max <= rules.replicas or piece.end - piece.start > 1:
        return rules.replicas
    fair = 1.0 / sum(member.weight for member in draft.members.values())
    wanted = int(piece.load / (fair * CARRY_MAX)) + 1
    if wanted < len(piece.owners) and piece.load / (fair * CARRY_MAX) * 2 >= len(piece.owners) - 1:
        wanted = len(piece.owners)
    return min(max(wanted, rules.replicas), rules.replicas_max)


def _merge(draft: Draft, rules: Rules) -> int:
    """Join neighbours of the same owners whose load together is below the mean, while there are more slices than members want."""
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


def _cut_hot(draft: Draft, rules: Rules) -> int:
    """Cut what is far above the mean slice, and the heaviest while members have too few to be evened out with."""
    most = min(len(draft.members) * rules.slices_per_member_max, SLICES_MAX)
    least = min(len(draft.members) * rules.slices_per_member_min, SLICES_MAX)
    splits = 0
    waiting = sorted((piece for piece in draft.pieces if piece.end - piece.start > 1), key=lambda piece: (piece.load, -piece.start))
    while waiting and len(draft.pieces) < most:
        piece = waiting.pop()
        if piece.load <= HOT / len(draft.pieces) and len(draft.pieces) >= least:
            break
        if id(piece) in draft.pinned:
            continue
        draft.cut(piece)
        splits += 1
        for part in (piece, draft.pieces[draft.pieces.index(piece) + 1]):
            if part.end - part.start > 1:
                _put(waiting, part)
    return splits


def _put(waiting: list[DraftSlice], part: DraftSlice) -> None:
    low, high = 0, len(waiting)
    key = (part.load, -part.start)
    while low < high:
        middle = (low + high) // 2
        if (waiting[middle].load, -waiting[middle].start) < key:
            low = middle + 1
        else:
            high = middle
    waiting.insert(low, part)


def _names(names: Collection[str]) -> str:
    """For a text: not all of very many."""
    first = sorted(names)[:NAMES_MAX]
    return ", ".join(first) + (f" and {len(names) - len(first)} others" if len(names) > len(first) else "")


def _welcome(draft: Draft, rules: Rules) -> float:
    """Give new members their share, a slice at a time from the most loaded; the share of the keys that this moves."""
    single = {name for name, pieces in draft.held.items() if len(pieces) < 2}  # has nothing that it could spare
    if len(single) == len(draft.members):
        return 0.0
    moved = 0
    mean = draft.mean
    waiting = set(draft.new)
    stuck: dict[tuple[str, float], set[str]] = {}
    while waiting:
        name = min(waiting, key=lambda name: (draft.relative(name), name))
        taker = draft.members[name]
        alike = stuck.setdefault((taker.zone, taker.weight), set(single))
        found = _next_move(draft, SLOTS, mean, alike, name) if draft.relative(name) < mean * (1 - rules.tolerance) else None
        if found is None:
            waiting.remove(name)
            continue
        _carry_out(draft, *found, f"{name} is new and had no slices")
        moved += found[0].end - found[0].start
    return moved / SLOTS


def _even_out(draft: Draft, rules: Rules) -> float:
    """Weighted moves; the share of keys that they take from the budget."""
    left = int(rules.churn_max * SLOTS)
    moved = 0
    mean = draft.mean
    stuck: set[str] = set()
    while left > 0:
        least = mean * (1 + rules.tolerance) if draft.order[0][0] >= mean * (1 - 2 * rules.tolerance) else 0.0
        found = _next_move(draft, left, mean, stuck, least=least)
        if found is None:
            break
        piece, giver, taker = found
        why = f"{giver} carries {draft.relative(giver) / mean:.2f} times the mean, {taker} {draft.relative(taker) / mean:.2f}"
        _carry_out(draft, piece, giver, taker, why)
        left -= piece.end - piece.start
        moved += piece.end - piece.start
    return moved / SLOTS


def _carry_out(draft: Draft, piece: DraftSlice, giver: str, taker: str, why: str) -> None:
    draft.set_owners(piece, [taker if owner == giver else owner for owner in piece.owners], why)


def _next_move(
    draft: Draft, slots_max: int, mean: float, stuck: set[str], to: str = "", least: float = 0.0
) -> tuple[DraftSlice, str, str] | None:
    """What to move, from whom, and to whom (`to`, or else the least loaded): of the most loaded member that has something which can go, and
    carries more than `least`. stuck: members that have nothing more to give in this plan, for whoever takes has ever more."""
    for load, giver in reversed(draft.order):
        if load <= least:
            break
        if giver in stuck:
            continue
        found = _best_move(draft, giver, slots_max, mean, to)
        if found is not None:
            return found[0], giver, found[1]
        stuck.add(giver)
    return None


def _best_move(draft: Draft, giver: str, slots_max: int, mean: float, to: str) -> tuple[DraftSlice, str] | None:
    """The slice of the giver whose move takes most off the higher of the two for each slot moved."""
    best: tuple[float, int, DraftSlice, str] | None = None
    high = draft.relative(giver)
    giver_weight = draft.members[giver].weight
    for piece in draft.held[giver]:
        size = piece.end - piece.start
        if size > slots_max or piece.why or piece.to or id(piece) in draft.pinned:
            continue  # moved once is enough for a plan, and what is being handed over is not turned round
        taker = to or (draft.order[0][1] if len(piece.owners) == 1 else draft.place_for(piece, giver))
        if not taker or taker in piece.owners or (len(piece.owners) > 1 and _crowds(draft, piece, giver, taker)):
            continue
        low = draft.relative(taker)
        part = piece.load / len(piece.owners)
        gain = high - max(high - part / giver_weight, low + part / draft.members[taker].weight)
        score = (gain / size, -piece.start)
        if gain > GAIN_MIN * mean and (best is None or score > best[:2]):
            best = (*score, piece, taker)
    return (best[2], best[3]) if best is not None else None


def _crowds(draft: Draft, piece: DraftSlice, giver: str, taker: str) -> bool:
    """Whether the move would put two owners into one zone that are not in one now."""
    rest = draft.zones_of(piece, giver)
    return (draft.members[taker].zone or taker) in rest and (draft.members[giver].zone or giver) not in rest
