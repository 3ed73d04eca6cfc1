"""An anytime-valid sequential test of whether the new version is worse.

If both versions are equal, a failed or slow request falls on the new one with a probability given by its traffic share, so shared
outages count against neither. `Evidence` is the likelihood ratio of "worse by some factor since some window", mixed over factors and
windows. It is a non-negative martingale, so under equality it ever exceeds 1/α with probability at most α (Ville's inequality; Ramdas
et al., "Game-theoretic statistics and safe anytime-valid inference", Statistical Science 38(4), 2023). Repeating a fixed-sample test
has no such bound.
"""

from math import exp, inf, log, log1p, sqrt
from statistics import NormalDist
from typing import Final

FACTORS: Final = (1.5, 2.0, 3.0, 5.0, 10.0, 30.0)
"""How many times as bad as tolerated the new side may be."""


def at_most(bad: int, of: int, doubt: float) -> float:
    """The rate that so many bad requests may come of: it is higher with a probability of `doubt` (Wilson and Hilferty's approximation of
    the Poisson distribution's bound). What was seen in passing is no rate to hold others to: a hundred requests without an error may have
    had 3 %."""
    highest = (bad + 1) * (1.0 - 1.0 / (9 * (bad + 1)) + NormalDist().inv_cdf(1.0 - doubt) / (3.0 * sqrt(bad + 1))) ** 3
    return min(highest / of, 1.0)


class Evidence:
    """tolerance: up to how many times the old side's rate still counts as equal. suffices: the logarithm at which something follows.
    windows_min: how many windows have to speak for it at least. Bad requests of one window often have one cause (a process that stood
    still), and are then no more than one sign."""

    def __init__(self, tolerance: float = 1.0, suffices: float = log(100.0), windows_min: int = 2) -> None:
        self._tolerance = tolerance
        self._window_max = (suffices + log(2.0)) / windows_min  # half of the stake is on "from the first window on"
        self._logs = [-inf] * len(FACTORS)
        self._windows = 0

    def beside(self, new_bad: int, new_all: int, old_bad: int, old_all: int) -> None:
        """A window in which both sides had requests. One without any on a side says nothing."""
        if not new_all or not old_all or not new_bad + old_bad:
            return
        odds = self._tolerance * new_all / old_all
        self._take([new_bad * log(factor) + (new_bad + old_bad) * log((1.0 + odds) / (1.0 + factor * odds)) for factor in FACTORS])

    def against(self, new_bad: int, new_all: int, old_rate: float) -> None:
        """A window of the new side alone, beside what the old one's rate was."""
        if new_all:
            expected = self._tolerance * old_rate * new_all
            self._take([new_bad * log(factor) - (factor - 1.0) * expected for factor in FACTORS])

    def _take(self, gains: list[float]) -> None:
        """A part of the stake, 1/(n(n+1)) of it, goes on "worse from the nth window on": without that, a side that was good for long could
        fail for as long before the sum says so."""
        self._windows += 1
        stake = -log(self._windows * (self._windows + 1.0))
        self._logs = [
            min(gain, self._window_max) + max(before, stake) + log1p(exp(-abs(before - stake)))
            for gain, before in zip(gains, self._logs, strict=True)
        ]

    @property
    def log_value(self) -> float:
        """Natural logarithm: at `log(1 / α)` the new side is worse, and wrongly said to be so in at most a share α of cases."""
        kept = -log(self._windows + 1.0)  # not at stake yet
        most = max(kept, *self._logs)
        return most + log(exp(kept - most) + sum(exp(value - most) for value in self._logs) / len(FACTORS))
