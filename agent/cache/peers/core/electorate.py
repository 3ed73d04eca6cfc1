"""Names the agents that take part in a conditional write, and tells whether they are the majority of the fleet.

A crashed member looks like one that is cut off, so it counts against the majority. It stops counting when membership forgets it, or when a
majority has outlasted it. A member that drains has left by itself, and counts for neither side.
"""

from collections.abc import Callable
from hashlib import blake2b
from typing import Final, NamedTuple

from agent.cache.peers.core.ring import Ring

GROUP_SIZE: Final = 7
"""Agents that are asked about a key. A smaller fleet asks all."""
FORGET_S: Final = 30.0
"""A majority forgets failed members after this long without a new failure. A minority detects its next failure sooner."""


class Roster(NamedTuple):
    """The live agents of a space, including this one."""

    members: frozenset[str] = frozenset()
    draining: frozenset[str] = frozenset()
    """They hold records, but own keys only if no member is left."""
    older: frozenset[str] = frozenset()
    """They hold records, but their release can only look them up."""


class Group(NamedTuple):
    """A key's owner, and its witnesses in the order in which they would take it over."""

    owner: str
    witnesses: tuple[str, ...]

    @property
    def digest(self) -> int:
        """Never 0."""
        names = "\n".join((self.owner, *self.witnesses))
        return int.from_bytes(blake2b(names.encode(), digest_size=6).digest(), "big") | 1


def keepers(ring: Ring, key: bytes) -> list[str]:
    """Return the members that store a key's conditional writes: its owner, and enough others for a majority of its group."""
    return ring.nearest(key, min(len(ring.members), GROUP_SIZE) // 2 + 1)


class Electorate:
    """`has_failed(name)` returns whether membership lists an agent as dead, as opposed to alive, left or forgotten."""

    def __init__(self, ring_of: Callable[[frozenset[str]], Ring], has_failed: Callable[[str], bool]) -> None:
        self.roster = Roster()
        self.size = 0
        self._everyone: frozenset[str] = frozenset()
        self._ring_of = ring_of
        self._has_failed = has_failed
        self._failed: set[str] = set()
        self._failed_at = 0.0
        self._side = 0
        """The most members seen at once since the last failure. Those that have drained since were not on another side."""

    def update(self, roster: Roster, now: float) -> None:
        self.has_majority(now)  # forgets earlier failures before it counts new ones
        failed = set(filter(self._has_failed, self.roster.members - roster.members))
        if failed:
            self._failed |= failed
            self._failed_at = now
            self._side = 0
        self._side = max(self._side, len(roster.members))
        self.roster = roster
        self._everyone = roster.members | roster.draining | roster.older
        self.size = len(self._everyone)

    def has_majority(self, now: float) -> bool:
        self._failed = set(filter(self._has_failed, self._failed))
        if self._failed and self._side <= len(self._failed):
            return False
        if now - self._failed_at >= FORGET_S:
            self._failed.clear()
        return True

    def owner(self, key: bytes) -> str:
        return self._ring_of(self.roster.members or self.roster.draining).owner(key)

    def keepers(self, key: bytes) -> list[str]:
        return keepers(self._ring_of(self.roster.members), key)

    def group(self, key: bytes) -> Group:
        owner = self.owner(key)
        nearest = self._ring_of(self._everyone).nearest(key, GROUP_SIZE)
        return Group(owner, tuple(name for name in nearest if name != owner))
