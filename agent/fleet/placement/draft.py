"""A mutable draft of an assignment during planning: slices, their owners, and members sorted by load."""

from bisect import bisect_left, insort
from collections.abc import Collection, Iterable, Mapping, Sequence

from agent.core.placement.model import Loads, Member, Move, Slice
from agent.core.placement.slots import SLOTS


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
    """`members` excludes draining members, unless all are draining. `order` holds (weighted load, ID) in ascending order."""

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
