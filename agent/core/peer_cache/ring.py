"""Maps keys to owners. Agents with the same member list agree without communicating.

Each member has points on a ring (Karger et al., STOC 1997). The ring is cut into slots, and a slot goes to the first member clockwise
that has not its share of slots yet, the mean and a tenth: consistent hashing with bounded loads (Mirrokni, Thorup, Zadimoghaddam 2018),
here of places, since every agent must come to the same table. A look-up is one hash and two list accesses.
"""

from bisect import bisect_left
from collections.abc import Iterable
from functools import lru_cache
from hashlib import blake2b
from struct import Struct
from typing import Final

SLOTS: Final = 8_192
POINTS: Final = 32
"""Of each member on the ring. A ring is made anew whenever somebody comes or goes, on the loop that answers requests: 3 ms for 20 members,
20 ms for 1,000."""
SPARE: Final = 0.1
"""How far above the mean a member's number of slots may be."""

_EIGHT: Final = Struct("<8Q")


class Ring:
    """Of a set of members, in no order."""

    def __init__(self, members: Iterable[str]) -> None:
        self.members: tuple[str, ...] = tuple(sorted(set(members)))
        self.view = int.from_bytes(blake2b("\n".join(self.members).encode(), digest_size=6).digest(), "big")
        """Names this set: two agents whose views differ may not agree on an owner."""
        self._next: list[int] = []
        """By place on the ring, the member whose point it is."""
        self._points: list[int] = []
        self._slots: list[int] = []
        if self.members:
            self._place()

    def _place(self) -> None:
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
            place = bisect_left(self._points, slot * width)
            while held[self._next[place % count]] >= share:
                place += 1
            member = self._next[place % count]
            held[member] += 1
            self._slots.append(member)

    def owner(self, key: bytes) -> str:
        """Who is home to the key; empty where there is nobody."""
        if not self._slots:
            return ""
        return self.members[self._slots[_hash(key) * SLOTS >> 64]]

    def second(self, key: bytes) -> str:
        """Whom it would be home to if its owner were gone, as near as can be told beforehand; empty where there is nobody else."""
        if len(self.members) < 2:
            return ""
        number = _hash(key)
        slot = number * SLOTS >> 64
        first = self._slots[slot]
        place = bisect_left(self._points, slot * ((1 << 64) // SLOTS))
        count = len(self._points)
        while self._next[place % count] == first:
            place += 1
        return self.members[self._next[place % count]]

    def shares(self) -> dict[str, float]:
        """The share of the key space that each member is home to."""
        total = len(self._slots) or 1
        held = dict.fromkeys(self.members, 0)
        for index in self._slots:
            held[self.members[index]] += 1
        return {name: count / total for name, count in held.items()}


def _hash(key: bytes) -> int:
    return int.from_bytes(blake2b(key, digest_size=8).digest(), "big")


@lru_cache(maxsize=2_048)
def _points_of(name: str) -> tuple[int, ...]:
    """A member's points; eight hashes for the price of one."""
    data = name.encode()
    points: list[int] = []
    for number in range(POINTS // 8):
        points.extend(_EIGHT.unpack(blake2b(b"%b/%d" % (data, number)).digest()))
    return tuple(points)
