"""Scores for points that are rare even though something like them has happened before.

A comparison with the nearest remembered point goes blind to a fault after its first occurrence. These scores compare with the bulk of
recent points, so a fault must become frequent before it counts as normal.
"""

from array import array
from bisect import bisect_left, insort
from collections import deque
from math import sqrt
from typing import Final

KNOWN_MIN: Final = 30
WINDOW_MIN: Final = 100
DELAY: Final = 4
LEVEL_SHARE: Final = 0.1
"""Added to a range as a share of the series' level, so that tiny changes in a very steady series score low."""
DROP_WEIGHT: Final = 0.7
FLOAT32_MAX: Final = 3e38


class Tails:
    """The range of a sliding window without its `ignored` + `share` most extreme values at each end."""

    def __init__(self, ignored: int, share: float) -> None:
        self._ignored, self._share = ignored, share
        self._waiting: deque[float] = deque(maxlen=DELAY + 1)
        self._arrivals = array("f")
        self._sorted = array("f")

    def add(self, value: float, window: int) -> None:
        self._waiting.append(max(-FLOAT32_MAX, min(FLOAT32_MAX, value)))
        if len(self._waiting) > DELAY:
            self._arrivals.append(self._waiting[0])
            insort(self._sorted, self._arrivals[-1])
        while len(self._arrivals) > max(window, WINDOW_MIN):
            del self._sorted[bisect_left(self._sorted, self._arrivals.pop(0))]

    def excess(self, value: float, level: float) -> float:
        """How far a value lies outside the range, in multiples of the range."""
        known = self._sorted
        if len(known) < KNOWN_MIN:
            return 0.0
        skipped = min(self._ignored + int(self._share * len(known)), len(known) // 20)
        low, high = known[skipped], known[-1 - skipped]
        beyond = max(value - high, DROP_WEIGHT * (low - value), 0.0)
        width = max(high - low, (known[-1] - known[0]) / 50) + LEVEL_SHARE * abs(level)
        return beyond / max(width, beyond / 100) if beyond else 0.0


class Deviation:
    """An exponentially weighted z-score."""

    def __init__(self) -> None:
        self._waiting: deque[float] = deque(maxlen=3)
        self._mean = self._variance = 0.0
        self._count = 0

    def add(self, value: float, window: int) -> None:
        self._waiting.append(value)
        self._count += 1
        gain, change = 1 / min(self._count, max(window, WINDOW_MIN) / 2), self._waiting[0] - self._mean
        self._mean += gain * change
        self._variance = (1 - gain) * (self._variance + gain * change * change)

    def score(self, value: float, resolution: float) -> float:
        distance = abs(value - self._mean)
        return distance / max(sqrt(self._variance), resolution, distance / 300) if distance and self._count >= KNOWN_MIN else 0.0
