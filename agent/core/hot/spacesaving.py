"""Tracks the most requested keys with Space-Saving (Metwally, Agrawal, El Abbadi, ICDT 2005) and exponential decay.

With m slots, every key above 1/m of the total is tracked, overcounted by at most the minimum count at its insertion (`error`). Counts
halve every `half_life_s`, so a steady rate r converges to r × half_life_s / ln 2, from which `rate` is derived.
"""

from heapq import heapify, heappop, heappush, nlargest
from math import exp, log
from typing import Final, NamedTuple

LN2: Final = log(2.0)
RESCALE_AT: Final = 28.0
"""Counts are kept relative to the start and grow with it; beyond e to this they are brought back to scale…"""
FADED_AT: Final = 700.0
"""…and after so long nothing is left of them."""


class HotKey(NamedTuple):
    """A key and how often it is asked for, a second. error: by how much that may be too high."""

    key: bytes
    rate: float
    error: float


class _Place:
    """A key's count, in the scale of the table."""

    __slots__ = ("count", "error", "key")

    def __init__(self, key: bytes, count: float, error: float) -> None:
        self.key = key
        self.count = count
        self.error = error


class SpaceSaving:
    """`capacity` keys. Times are monotonic seconds.

    Rather than let every count fade at each moment, what comes weighs more the later it comes (forward decay: Cormode, Shkapenyuk,
    Srivastava, Xu, ICDE 2009)."""

    def __init__(self, capacity: int, half_life_s: float, now: float) -> None:
        if capacity < 1 or half_life_s <= 0.0:
            raise ValueError(f"capacity {capacity}, half_life_s {half_life_s}: expected at least 1, and more than 0")
        self.capacity = capacity
        self.half_life_s = half_life_s
        self._lambda = LN2 / half_life_s
        self._began = now
        self._places: dict[bytes, _Place] = {}
        self._least: list[tuple[float, bytes]] = []
        """A heap of (count, key) in which counts may be out of date (too low): looked at anew when they come up."""

    def __len__(self) -> int:
        return len(self._places)

    def add(self, key: bytes, now: float, times: float = 1.0) -> None:
        """It was asked for, `times` times (of a sample of one in n: n)."""
        weight = times * self._scale(now)
        place = self._places.get(key)
        if place is not None:
            place.count += weight
            return
        error = 0.0
        if len(self._places) >= self.capacity:
            least = self._pop_least()
            del self._places[least.key]
            error = least.count
        self._places[key] = _Place(key, error + weight, error)
        heappush(self._least, (error + weight, key))

    def _pop_least(self) -> _Place:
        heap, places = self._least, self._places
        while True:
            count, key = heappop(heap)
            place = places[key]
            if place.count <= count:
                return place
            heappush(heap, (place.count, key))

    def _scale(self, now: float) -> float:
        grown = self._lambda * (now - self._began)
        if grown <= RESCALE_AT:
            return exp(grown)
        unit = exp(-min(grown, FADED_AT))
        for place in self._places.values():
            place.count *= unit
            place.error *= unit
        self._least = [(place.count, key) for key, place in self._places.items()]
        heapify(self._least)
        self._began = now
        return 1.0

    def top(self, limit: int, now: float, least_rate: float = 0.0) -> list[HotKey]:
        """Up to `limit` keys, the most often asked for first, of those asked for at least so often a second."""
        unit = self._lambda / self._scale(now)
        best = nlargest(limit, self._places.values(), key=lambda place: (place.count, place.key))
        return [HotKey(place.key, place.count * unit, place.error * unit) for place in best if place.count * unit >= least_rate]

    def rate(self, key: bytes, now: float) -> float:
        """How often a second a key is asked for; 0.0 where it is not in the table."""
        place = self._places.get(key)
        return place.count * self._lambda / self._scale(now) if place is not None else 0.0
