"""Detects poison keys, which crash each owner they are reassigned to.

A dead owner's slices are spread widely, so slots common to successive dead owners are the likely cause. They are pinned to their last
owner, even a dead one, to protect the rest. Databricks' Dicer calls this the key of death.
"""

from collections.abc import Collection, Iterable

from msgspec import Struct

from agent.core.placement.slots import SLOTS

DEATHS_MAX = 64
"""Kept of a set."""


class OwnerCrash(Struct, frozen=True, array_like=True):
    """at: Unix time. held: start and end of the runs of slots that it served when it died, having lived to serve them."""

    member: str
    at: float
    held: tuple[tuple[int, int], ...]


def recent(deaths: Iterable[OwnerCrash], now: float, window_s: float) -> tuple[OwnerCrash, ...]:
    """Those that still count, the latest `DEATHS_MAX`."""
    return tuple(death for death in deaths if now - death.at < window_s)[-DEATHS_MAX:]


def deadly(deaths: Collection[OwnerCrash], hosts_min: int) -> frozenset[int]:
    """Slots that so many different members had when they died."""
    if hosts_min < 1 or len({death.member for death in deaths}) < hosts_min:
        return frozenset()
    killed: list[set[str]] = [set() for _ in range(SLOTS)]
    for death in deaths:
        for start, end in death.held:
            for slot in range(start, end):
                killed[slot].add(death.member)
    return frozenset(slot for slot in range(SLOTS) if len(killed[slot]) >= hosts_min)
