"""Placement types: members, slices, slot loads and plans."""

from collections.abc import Iterable, Mapping
from itertools import accumulate, pairwise

from msgspec import Struct

from agent.core.placement.slots import SLOTS

EVEN_SHARE = 0.1
"""This part of all load is taken to be spread evenly over the slots, whatever was measured: keys that nobody asked for lately are
worth something too, and a set without traffic is cut up by size."""


class Member(Struct, frozen=True):
    """One that can own slices. weight: its capacity beside the others'."""

    id: str
    zone: str = ""
    address: str = ""
    weight: float = 1.0
    draining: bool = False


class Slice(Struct, frozen=True):
    """Neighbouring slots that are placed as one: from `start` up to, not with, `end`."""

    start: int
    end: int
    owners: tuple[str, ...] = ()
    generation: int = 0
    """The version of the map in which this became so; it rises with each change, so that it can fence what earlier owners still do."""
    to: tuple[str, ...] = ()
    """Not empty: the owners are letting go of it, for these."""


class Move(Struct, frozen=True):
    """A change of owners, and the reason."""

    start: int
    end: int
    before: tuple[str, ...]
    after: tuple[str, ...]
    load: float
    """Its share of all load, from 0 to 1."""
    why: str


class Plan(Struct, frozen=True):
    """What is to change, and what that is good for. Imbalance: the most loaded member's load over the mean."""

    why: str
    slices: tuple[Slice, ...]
    """As they are, with new owners in `to`: `handover` carries it out."""
    moves: tuple[Move, ...] = ()
    splits: int = 0
    merges: int = 0
    keys_moved: float = 0.0
    """Share of the key space that changes owner to even out load."""
    keys_forced: float = 0.0
    """Share of it that changes owner as members come and go: what dead and leaving ones had, and what new ones are due."""
    imbalance_before: float = 0.0
    imbalance_after: float = 0.0


class Rules(Struct, frozen=True):
    """What a plan keeps to."""

    replicas: int = 1
    replicas_max: int = 1
    """Up to so many owners for a slice that one member cannot well carry."""
    churn_max: float = 0.09
    """Share of the key space that one plan may move to even out load (Slicer's figure)."""
    tolerance: float = 0.05
    """A member this far above the mean is left alone."""
    slices_per_member_min: int = 16
    slices_per_member_max: int = 64


class Loads:
    """How much each slot is asked for, in any one unit. base: of all slots together, taken to be there beside what was measured and spread
    evenly; `rates.base_rate` says how much."""

    def __init__(self, rates: Mapping[int, float] | None = None, base: float = 0.0) -> None:
        measured = [0.0] * SLOTS
        for slot, rate in (rates or {}).items():
            measured[slot] = max(rate, 0.0)
        total = sum(measured)
        even = (total * EVEN_SHARE + base or 1.0) / SLOTS
        share = 1.0 - EVEN_SHARE
        self._until = [0.0, *accumulate(rate * share + even for rate in measured)]
        self.total = self._until[-1]

    def of(self, start: int, end: int) -> float:
        """Of the slots from `start` up to `end`, as a share of all."""
        return (self._until[end] - self._until[start]) / self.total

    def of_slots(self) -> list[float]:
        """Each slot's share of all."""
        return [(after - before) / self.total for before, after in pairwise(self._until)]

    def middle(self, start: int, end: int) -> int:
        """Where to cut so that both parts carry as near to the same as can be; each has a slot at least."""
        half = (self._until[start] + self._until[end]) / 2
        low, high = start + 1, end - 1
        while low < high:
            between = (low + high) // 2
            if self._until[between] < half:
                low = between + 1
            else:
                high = between
        if low > start + 1 and half - self._until[low - 1] < self._until[low] - half:
            return low - 1
        return low


def member_loads(slices: Iterable[Slice], members: Mapping[str, Member], loads: Loads) -> dict[str, float]:
    """Each member's load for its weight; a slice's load is shared by its owners."""
    found = dict.fromkeys(members, 0.0)
    for piece in slices:
        for owner in piece.owners:
            if owner in found:
                found[owner] += loads.of(piece.start, piece.end) / len(piece.owners) / members[owner].weight
    return found


def imbalance(slices: Iterable[Slice], members: Mapping[str, Member], loads: Loads) -> float:
    """The most loaded member's load over the mean, by weight; 0 where nobody has anything."""
    found = member_loads(slices, members, loads)
    carried = sum(load * members[name].weight for name, load in found.items())
    weights = sum(member.weight for member in members.values())
    return max(found.values()) / (carried / weights) if carried > 0.0 else 0.0


def percent(share: float) -> str:
    """For texts: ``8.2 %``."""
    return f"{share * 100:.3g} %"
