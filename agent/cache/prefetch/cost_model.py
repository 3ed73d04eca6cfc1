"""The cost model and budget for prefetching.

The expected saving is the probability of a request while the copy is fresh, times the miss cost. It must exceed a price per fetch and
per byte. A hard budget applies regardless of the estimates.
"""

from typing import Final

from agent.core.spacesaving import SpaceSaving
from agent.core.token_bucket import TokenBucket

BURST_S: Final = 1.0
"""Burst size, in seconds of budget."""
KEPT: Final = 0.5
"""Fraction of the budget reserved for light users, so that a crawler cannot starve them."""
HEAVY_USER_SHARE: Final = 0.1
"""A visitor that uses more than this fraction of the budget is a heavy user."""
HEAVY_USERS_MAX: Final = 64
HALF_LIFE_S: Final = 5.0


class Price:
    """Prefetch prices in milliseconds of latency, the same unit as the savings."""

    __slots__ = ("fetch_ms", "mib_ms")

    def __init__(self, fetch_ms: float, mib_ms: float) -> None:
        self.fetch_ms = fetch_ms
        """Fixed price per fetch."""
        self.mib_ms = mib_ms
        """Price per MiB transferred."""

    def of(self, size: int) -> float:
        """Return the price of fetching `size` bytes."""
        return self.fetch_ms + self.mib_ms * size / 1_048_576.0


def gain_ms(probability: float, saved_ms: float, size: int, price: Price) -> float:
    """Return a prefetch's expected saving minus its price. `saved_ms` is the extra latency of a miss over a hit."""
    return probability * saved_ms - price.of(size)


class Budget:
    """Limits fetches per second, bytes per second and concurrency. A limit of 0 allows nothing. `now` is monotonic seconds."""

    def __init__(self, fetches_s: float, bytes_s: float, at_once: int) -> None:
        self.fetches_s = fetches_s
        self.at_once = at_once
        self.in_flight = 0
        fetches_max = max(fetches_s * BURST_S, 1.0) if fetches_s else 0.0
        self._fetches = TokenBucket(fetches_s, fetches_max, level=fetches_s * BURST_S)
        self._bytes = TokenBucket(bytes_s, bytes_s * BURST_S)
        self._asked_at = 0.0
        self._heavy_users = SpaceSaving(HEAVY_USERS_MAX, HALF_LIFE_S, 0.0)

    def take(self, size: int, now: float, user: bytes = b"") -> bool:
        """Try to reserve budget for a visitor's fetch of the expected size. On success, `end` must follow."""
        self._asked_at = now
        kept = KEPT if self._heavy_users.rate(user, now) > self.fetches_s * HEAVY_USER_SHARE else 0.0
        if self.in_flight >= self.at_once - int(self.at_once * kept) or self._bytes.level(now) <= self._bytes.burst * kept:
            return False
        fetches_kept = min(self._fetches.burst * kept, self._fetches.burst - 1.0)
        if self._fetches.level(now) < 1.0 + max(fetches_kept, 0.0):
            return False
        self._heavy_users.add(user, now)
        self._fetches.take(1.0, now)
        self._bytes.take(size, now)
        self.in_flight += 1
        return True

    def end(self, expected: int, size: int) -> None:
        """Finish a fetch and correct the byte budget for its actual size, which may make it negative."""
        self.in_flight -= 1
        self._bytes.take(size - expected, self._asked_at)
