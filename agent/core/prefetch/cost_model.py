"""The cost model and budget for prefetching.

The expected saving is the probability of a request while the copy is fresh, times the miss cost. It must exceed a price per fetch and
per byte. A hard budget applies regardless of the estimates.
"""

from typing import Final

from agent.core.hot.spacesaving import SpaceSaving

BURST_S: Final = 1.0
"""What was not spent for so long may be spent at once."""
KEPT: Final = 0.5
"""This share of it is kept for those who take little: a crawler asks for more than all others, and would leave them nothing."""
MUCH: Final = 0.1
"""Who takes more than this share of the budget takes much."""
TAKERS: Final = 64
HALF_LIFE_S: Final = 5.0


class Price:
    """In milliseconds of somebody's waiting, the unit of what is saved."""

    __slots__ = ("fetch_ms", "mib_ms")

    def __init__(self, fetch_ms: float, mib_ms: float) -> None:
        self.fetch_ms = fetch_ms
        """Of a fetch, whatever comes of it."""
        self.mib_ms = mib_ms
        """Of a MiB that is transferred."""

    def of(self, size: int) -> float:
        """Of fetching so many octets."""
        return self.fetch_ms + self.mib_ms * size / 1_048_576.0


def gain_ms(probability: float, saved_ms: float, size: int, price: Price) -> float:
    """What is to be expected of a fetch, less its price. Above 0: it is worth it. saved_ms: what a miss costs beyond a hit."""
    return probability * saved_ms - price.of(size)


class Budget:
    """So many fetches and octets a second, and so many at once. `now`: monotonic seconds. 0 of anything: none at all."""

    def __init__(self, fetches_s: float, bytes_s: float, at_once: int) -> None:
        self.fetches_s = fetches_s
        self.bytes_s = bytes_s
        self.at_once = at_once
        self.under_way = 0
        self._fetches = fetches_s * BURST_S
        self._bytes = bytes_s * BURST_S
        self._at = 0.0
        self._takers = SpaceSaving(TAKERS, HALF_LIFE_S, 0.0)

    def take(self, size: int, now: float, who: bytes = b"") -> bool:
        """Whether a fetch of (as is expected) so many octets may begin, for whom. It is to be followed by `end`."""
        passed = max(now - self._at, 0.0)
        self._at = now
        fetches_most = max(self.fetches_s * BURST_S, 1.0 if self.fetches_s else 0.0)
        self._fetches = min(self._fetches + passed * self.fetches_s, fetches_most)
        self._bytes = min(self._bytes + passed * self.bytes_s, self.bytes_s * BURST_S)
        kept = KEPT if self._takers.rate(who, now) > self.fetches_s * MUCH else 0.0
        if self.under_way >= self.at_once - int(self.at_once * kept) or self._bytes <= self.bytes_s * BURST_S * kept:
            return False
        if self._fetches < 1.0 + max(min(fetches_most * kept, fetches_most - 1.0), 0.0):
            return False
        self._takers.add(who, now)
        self._fetches -= 1.0
        self._bytes -= size
        self.under_way += 1
        return True

    def end(self, expected: int, size: int) -> None:
        """It has ended. size: the octets that it took; what it was expected to take is corrected, into debt if need be."""
        self.under_way -= 1
        self._bytes += expected - size
