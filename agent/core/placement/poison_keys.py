"""Detects poison keys, which crash each owner they are reassigned to.

A crash counts against the slots whose requests it cut off, and a slot that several owners were serving when they crashed is the likely
cause. It is pinned to its last owner, even a dead one, to protect the rest. Databricks' Dicer calls this the key of death.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable

from msgspec import Struct

CRASHES_MAX = 64
"""Maximum crashes kept per set."""
SUSPECTS_MAX = 256
"""Maximum slots that one crash counts against."""


class OwnerCrash(Struct, frozen=True, array_like=True):
    """An owner's crash at Unix time `at`. `held` lists the (start, end) slot ranges that may have caused it."""

    member: str
    at: float
    held: tuple[tuple[int, int], ...]


def recent(deaths: Iterable[OwnerCrash], now: float, window_s: float) -> tuple[OwnerCrash, ...]:
    """Return the crashes within the window, at most the latest `CRASHES_MAX`."""
    return tuple(crash for crash in deaths if now - crash.at < window_s)[-CRASHES_MAX:]


def poisoned_slots(deaths: Collection[OwnerCrash], hosts_min: int) -> frozenset[int]:
    """Return the slots that the crashes of at least `hosts_min` distinct members count against."""
    if hosts_min < 1 or len({crash.member for crash in deaths}) < hosts_min:
        return frozenset()
    killed: defaultdict[int, set[str]] = defaultdict(set)
    for crash in deaths:
        for start, end in crash.held:
            for slot in range(start, end):
                killed[slot].add(crash.member)
    return frozenset(slot for slot, members in killed.items() if len(members) >= hosts_min)
