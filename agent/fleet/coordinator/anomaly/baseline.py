"""The usual level of a live metric over the last hours. Unlike the detector's memory, neither a slow rise nor an old spike moves it."""

from collections import deque
from statistics import median_low
from typing import Final

BLOCK: Final = 30
BLOCKS: Final = 36
"""Three hours at the default interval."""


class Baseline:
    def __init__(self) -> None:
        self._block: list[float] = []
        self._blocks: deque[tuple[float, float]] = deque(maxlen=BLOCKS)
        self.level: float | None = None
        """The lower quartile of the blocks' medians."""
        self.noise = 0.0
        """The usual distance from a block's median to its 90th percentile."""

    def add(self, value: float) -> None:
        self._block.append(value)
        if len(self._block) < BLOCK:
            return
        values, self._block = sorted(self._block), []
        self._blocks.append((values[BLOCK // 2], values[BLOCK * 9 // 10] - values[BLOCK // 2]))
        self.level = sorted(middle for middle, _ in self._blocks)[len(self._blocks) // 4]
        self.noise = median_low(noise for _, noise in self._blocks)
