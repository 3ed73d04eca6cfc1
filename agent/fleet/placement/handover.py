"""Moves the published assignment towards the target, one step at a time.

An exclusive slice moves in two steps. Setting `to` makes its owner reject new requests and drain. Once it confirms, or its lease has
certainly expired, the slice is reassigned with a new generation. Slots that still have requests in flight are split off and follow later,
so a stream holds up only its own slot. Other slices move immediately.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Collection, Iterable
from itertools import pairwise

from msgspec import Struct

from agent.core.placement.model import Slice


class HeldSlots(Struct, frozen=True):
    """An agent's applied map version, and the slots that accept no new requests but still have some in flight."""

    version: int = 0
    busy: tuple[int, ...] = ()
    """In ascending order."""

    def free(self, one: Slice) -> bool:
        """Whether the agent has released the slice: it has seen the move and has no requests in flight for it."""
        return self.version >= one.generation and not self.busy_in(one)

    def busy_in(self, one: Slice) -> tuple[int, ...]:
        return self.busy[bisect_left(self.busy, one.start) : bisect_left(self.busy, one.end)]


def isolate(slices: Iterable[Slice], slots: Collection[int]) -> tuple[Slice, ...]:
    """Split slices, so that none has both some of these slots and others."""
    edges = sorted({*slots} ^ {slot + 1 for slot in slots})
    found = []
    for one in slices:
        inner = edges[bisect_right(edges, one.start) : bisect_left(edges, one.end)]
        found += [Slice(start, end, one.owners, one.generation, one.to) for start, end in pairwise((one.start, *inner, one.end))]
    return tuple(found)


def settle(slices: Iterable[Slice], version: int, free: Callable[[str, Slice], bool]) -> tuple[Slice, ...]:
    """Complete each move whose owners have all released the slice (`free`). `version` is that of the new map."""
    return tuple(
        Slice(one.start, one.end, one.to, version) if one.to and all(free(owner, one) for owner in one.owners) else one for one in slices
    )


def joined(slices: Iterable[Slice]) -> tuple[Slice, ...]:
    """Merge adjacent slices with the same owners. Only for sets that do not use generations."""
    found: list[Slice] = []
    for one in slices:
        if found and found[-1].owners == one.owners and found[-1].to == one.to:
            found[-1] = Slice(found[-1].start, one.end, one.owners, 0, one.to)
        else:
            found.append(Slice(one.start, one.end, one.owners, 0, one.to))
    return tuple(found)
