"""Moves the published assignment towards the target, one step at a time.

An exclusive slice moves in two steps. Setting `to` makes its owner reject new requests and drain. Once it confirms, or its lease has
certainly expired, the slice is reassigned with a new generation. Other slices move immediately.
"""

from collections.abc import Callable, Iterable

from msgspec import Struct

from agent.core.placement.model import Slice


class HeldSlots(Struct, frozen=True):
    """What an agent says of a set: the version of the map that it goes by, and slots for which it still has requests under way though it
    takes no new ones."""

    version: int = 0
    busy: tuple[int, ...] = ()

    def free(self, one: Slice) -> bool:
        """Whether it has let go of the slice: it knows that it has to, and nothing of it is under way."""
        return self.version >= one.generation and not any(one.start <= slot < one.end for slot in self.busy)


def settle(slices: Iterable[Slice], version: int, free: Callable[[str, Slice], bool]) -> tuple[Slice, ...]:
    """The slices with new owners where the old have let go. version: of the map that this becomes. free: whether an owner has."""
    return tuple(
        Slice(one.start, one.end, one.to, version) if one.to and all(free(owner, one) for owner in one.owners) else one for one in slices
    )


def joined(slices: Iterable[Slice]) -> tuple[Slice, ...]:
    """Neighbours of the same owners as one, for sets whose generations nobody asks for."""
    found: list[Slice] = []
    for one in slices:
        if found and found[-1].owners == one.owners and found[-1].to == one.to:
            found[-1] = Slice(found[-1].start, one.end, one.owners, 0, one.to)
        else:
            found.append(Slice(one.start, one.end, one.owners, 0, one.to))
    return tuple(found)
