"""Tracks the most requested keys with Space-Saving (Metwally, Agrawal, El Abbadi, ICDT 2005) and exponential decay.

With m slots, every key above 1/m of the total is tracked, overcounted by at most the minimum count at its insertion (`error`). Counts
halve every `half_life_s`, so a steady rate r converges to r × half_life_s / ln 2, from which `rate` is derived.
"""

from heapq import heapify, heappop, heappush, nlargest
from math import exp, log
from typing import Final, NamedTuple

LN2: Final = log(2.0)
RESCALE_AT: Final = 28.0
"""Weights grow exponentially with time, and counts are rescaled when the exponent exceeds this."""
FADED_AT: Final = 700.0
"""Beyond this exponent, all counts have decayed to zero."""


class HotKey(NamedTuple):
    """A key and its requests per second. `error` is the maximum overestimate."""

    key: bytes
    rate: float
    error: float


class _Counter:
    """A key's count, in the scale of the table."""

    __slots__ = ("count", "error", "key")

    def __init__(self, key: bytes, count: float, error: float) -> None:
        self.key = key
        self.count = count
        self.error = error


class SpaceSaving:
    """Tracks up to `capacity` keys. Times are monotonic seconds.

    Instead of decaying every count, it gives later events more weight (forward decay: Cormode, Shkapenyuk, Srivastava, Xu, ICDE 2009).
    """

    def __init__(self, capacity: int, half_life_s: float, now: float) -> None:
        if capacity < 1 or half_life_s <= 0.0:
            raise ValueError(f"capacity {capacity}, half_life_s {half_life_s}: expected at least 1, and more than 0")
        self.capacity = capacity
        self._lambda = LN2 / half_life_s
        self._began = now
        self._counters: dict[bytes, _Counter] = {}
        self._heap: list[tuple[float, bytes]] = []
        """A min-heap of (count, key). Its counts may be too low, and are refreshed when they reach the top."""

    def __len__(self) -> int:
        return len(self._counters)

    def add(self, key: bytes, now: float, times: float = 1.0) -> None:
        """Record `times` requests for a key. Pass n when sampling one request in n."""
        weight = times * self._scale(now)
        counter = self._counters.get(key)
        if counter is not None:
            counter.count += weight
            return
        error = 0.0
        if len(self._counters) >= self.capacity:
            least = self._pop_least()
            del self._counters[least.key]
            error = least.count
        self._counters[key] = _Counter(key, error + weight, error)
        heappush(self._heap, (error + weight, key))

    def _pop_least(self) -> _Counter:
        heap, counters = self._heap, self._counters
        while True:
            count, key = heappop(heap)
            counter = counters[key]
            if counter.count <= count:
                return counter
            heappush(heap, (counter.count, key))

    def _scale(self, now: float) -> float:
        grown = self._lambda * (now - self._began)
        if grown <= RESCALE_AT:
            return exp(grown)
        unit = exp(-min(grown, FADED_AT))
        for counter in self._counters.values():
            counter.count *= unit
            counter.error *= unit
        self._heap = [(counter.count, key) for key, counter in self._counters.items()]
        heapify(self._heap)
        self._began = now
        return 1.0

    def top(self, limit: int, now: float, least_rate: float = 0.0) -> list[HotKey]:
        """Return up to `limit` keys with at least `least_rate` requests per second, hottest first."""
        unit = self._lambda / self._scale(now)
        best = nlargest(limit, self._counters.values(), key=lambda counter: (counter.count, counter.key))
        return [HotKey(counter.key, counter.count * unit, counter.error * unit) for counter in best if counter.count * unit >= least_rate]

    def rate(self, key: bytes, now: float) -> float:
        """Return a key's requests per second, or 0.0 if it is not tracked."""
        counter = self._counters.get(key)
        return counter.count * self._lambda / self._scale(now) if counter is not None else 0.0
