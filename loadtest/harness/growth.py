"""Detects growth in a series: a trend that is both statistically significant and large enough to matter.

A leak affects the whole run, while noise affects a few samples. The slope is therefore the outlier-resistant Theil-Sen estimate, tested
with the distribution-free Mann-Kendall test. Autocorrelation makes that test overconfident, so total growth must also exceed a tolerance.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import combinations
from math import erfc, sqrt
from statistics import median

CERTAIN = 0.001
"""One-sided significance level."""


@dataclass(frozen=True)
class Trend:
    """A series' trend after warm-up. `growth` is the fitted increase from the first sample to the last."""

    name: str
    level: float
    per_minute: float
    growth: float
    chance: float
    tolerance: float

    @property
    def grows(self) -> bool:
        return self.chance < CERTAIN and self.growth > self.tolerance


def trend(name: str, times_s: Sequence[float], values: Sequence[float], tolerance: float) -> Trend:
    """Fit the trend of `values` over increasing `times_s`. Raises ValueError for fewer than four samples."""
    if len(values) < 4:
        raise ValueError(f"{len(values)} samples of {name}; at least 4 are needed")
    pairs = list(combinations(range(len(values)), 2))
    slope = median((values[j] - values[i]) / (times_s[j] - times_s[i]) for i, j in pairs)
    return Trend(name, median(values), slope * 60.0, slope * (times_s[-1] - times_s[0]), _p_value(values), tolerance)


def _p_value(values: Sequence[float]) -> float:
    """Return the Mann-Kendall p-value for an upward trend, corrected for ties."""
    n = len(values)
    score = sum((b > a) - (b < a) for a, b in combinations(values, 2))
    ties = [values.count(value) for value in set(values)]
    variance = (n * (n - 1) * (2 * n + 5) - sum(t * (t - 1) * (2 * t + 5) for t in ties)) / 18.0
    if variance <= 0.0 or score <= 0:
        return 1.0
    return 0.5 * erfc((score - 1) / sqrt(variance) / sqrt(2.0))
