"""Maps keys to owners. Agents with the same member list agree without communicating.

Each member has points on a ring (Karger et al., STOC 1997). The ring is divided into slots, each assigned to the first member clockwise
that is below 110% of the mean slot count. This is consistent hashing with bounded loads (Mirrokni, Thorup, Zadimoghaddam 2018), applied to
slots so that every agent computes the same table. A lookup is one hash and two list accesses.
"""

from bisect import bisect_left
from collections.abc import Iterable
from functools import lru_cache
from hashlib import blake2b
from struct import Struct
from typing import Final

SLOTS: Final = 8_192
POINTS: Final = 32
"""Points per member. Each membership change rebuilds the ring on the event loop: 3 ms for 20 members, 20 ms for 1,000."""
SPARE: Final = 0.1
"""How far above the mean a member's number of slots may be."""

_EIGHT: Final = Struct("<8Q")


class Ring:
    """The ring of an unordered set of members."""

    def __init__(self, members: Iterable[str]) -> None:
        self.members: tuple[str, ...] = tuple(sorted(set(members)))
        self.view = int.from_bytes(blake2b("\n".join(self.members).encode(), digest_size=6).digest(), "big")
        """A hash of the member set. Agents with different views may disagree about owners."""
        self._next: list[int] = []
        """The member index of each ring point."""
        self._points: list[int] = []
        self._slots: list[int] = []
        if self.members:
            self._assign_slots()

    def _assign_slots(self) -> None:
        owners: dict[int, int] = {}
        for index, name in enumerate(self.members):
            for point in _points_of(name):
                owners.setdefault(point, index)
        self._points = sorted(owners)
        self._next = [owners[point] for point in self._points]
        width = (1 << 64) // SLOTS
        share = -(-SLOTS * (1.0 + SPARE) // len(self.members))
        held = [0] * len(self.members)
        count = len(self._points)
        for slot in range(SLOTS):
            position = bisect_left(self._points, slot * width)
            while held[self._next[position % count]] >= share:
                position += 1
            member = self._next[position % count]
            held[member] += 1
            self._slots.append(member)

    def owner(self, key: bytes) -> str:
        """Return the key's owner, or an empty string if there are no members."""
        if not self._slots:
            return ""
        return self.members[self._slots[_hash(key) * SLOTS >> 64]]

    def second(self, key: bytes) -> str:
        """Return the likely owner if the current one fails, or an empty string if there is no other member."""
        return self.nearest(key, 2)[1] if len(self.members) > 1 else ""

    def nearest(self, key: bytes, count: int) -> list[str]:
        """Return up to `count` members: the key's owner, and then those that would probably take it over."""
        if not self._slots:
            return []
        slot = _hash(key) * SLOTS >> 64
        found = [self._slots[slot]]
        position = bisect_left(self._points, slot * ((1 << 64) // SLOTS))
        while len(found) < min(count, len(self.members)):
            member = self._next[position % len(self._points)]
            if member not in found:
                found.append(member)
            position += 1
        return [self.members[member] for member in found]

    def shares(self) -> dict[str, float]:
        """Return the fraction of the key space that each member owns."""
        total = len(self._slots) or 1
        held = dict.fromkeys(self.members, 0)
        for index in self._slots:
            held[self.members[index]] += 1
        return {name: count / total for name, count in held.items()}


def _hash(key: bytes) -> int:
    return int.from_bytes(blake2b(key, digest_size=8).digest(), "big")


@lru_cache(maxsize=2_048)
def _points_of(name: str) -> tuple[int, ...]:
    """Return a member's points, deriving eight from each digest."""
    data = name.encode()
    points: list[int] = []
    for number in range(POINTS // 8):
        points.extend(_EIGHT.unpack(blake2b(b"%b/%d" % (data, number)).digest()))
    return tuple(points)
