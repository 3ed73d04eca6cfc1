"""Detects poison keys, which crash each owner they are reassigned to.

A dead owner's slices are spread widely, so slots common to successive dead owners are the likely cause. They are pinned to their last
owner, even a dead one, to protect the rest. Databricks' Dicer calls this the key of death.
"""

from collections.abc import Collection, Iterable

from msgspec import Struct

from agent.core.placement.slots import SLOTS

CRASHES_MAX = 64
"""Maximum crashes kept per set."""


class OwnerCrash(Struct, frozen=True, array_like=True):
    """An owner's crash at Unix time `at`. `held` lists the (start, end) slot ranges that it had acknowledged and was serving."""

    member: str
    at: float
    held: tuple[tuple[int, int], ...]


def recent(deaths: Iterable[OwnerCrash], now: float, window_s: float) -> tuple[OwnerCrash, ...]:
    """Return the crashes within the window, at most the latest `CRASHES_MAX`."""
    return tuple(crash for crash in deaths if now - crash.at < window_s)[-CRASHES_MAX:]


def poisoned_slots(deaths: Collection[OwnerCrash], hosts_min: int) -> frozenset[int]:
    """Return the slots that at least `hosts_min` distinct members held when they crashed."""
    if hosts_min < 1 or len({crash.member for crash in deaths}) < hosts_min:
        return frozenset()
    killed: list[set[str]] = [set() for _ in range(SLOTS)]
    for crash in deaths:
        for start, end in crash.held:
            for slot in range(start, end):
                killed[slot].add(crash.member)
    return frozenset(slot for slot in range(SLOTS) if len(killed[slot]) >= hosts_min)
