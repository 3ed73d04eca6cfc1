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
"""Alternative hypotheses: the new version's rate as a multiple of the tolerated one."""


def at_most(bad: int, of: int, doubt: float) -> float:
    """Return an upper confidence bound on a failure rate, exceeded with probability `doubt`.

    Uses the Wilson-Hilferty approximation of the Poisson bound. The observed rate is too strict a baseline: 100 requests without an error
    are consistent with 3%.
    """
    highest = (bad + 1) * (1.0 - 1.0 / (9 * (bad + 1)) + NormalDist().inv_cdf(1.0 - doubt) / (3.0 * sqrt(bad + 1))) ** 3
    return min(highest / of, 1.0)


class Evidence:
    """Accumulates evidence that the new version is worse.

    Rates up to `tolerance` times the old one count as equal. `suffices` is the log threshold for acting. Reaching it takes at least
    `windows_min` windows, because failures in one window often share a cause, such as a process pause.
    """

    def __init__(self, tolerance: float = 1.0, suffices: float = log(100.0), windows_min: int = 2) -> None:
        self._tolerance = tolerance
        self._window_max = (suffices + log(2.0)) / windows_min  # half the prior weight is on the first window
        self._logs = [-inf] * len(FACTORS)
        self._windows = 0

    def add_comparison(self, new_bad: int, new_all: int, old_bad: int, old_all: int) -> None:
        """Add a window that compares both versions. It is ignored if either had no requests."""
        if not new_all or not old_all or not new_bad + old_bad:
            return
        odds = self._tolerance * new_all / old_all
        self._add_window([new_bad * log(factor) + (new_bad + old_bad) * log((1.0 + odds) / (1.0 + factor * odds)) for factor in FACTORS])

    def against(self, new_bad: int, new_all: int, old_rate: float) -> None:
        """Add a window of the new version alone, compared with the old version's earlier rate."""
        if new_all:
            expected = self._tolerance * old_rate * new_all
            self._add_window([new_bad * log(factor) - (factor - 1.0) * expected for factor in FACTORS])

    def _add_window(self, gains: list[float]) -> None:
        """Add a window's log likelihood ratios. "Worse from window n" gets prior weight 1/(n(n+1)).

        Otherwise a long healthy period would mask an equally long failure.
        """
        self._windows += 1
        log_prior = -log(self._windows * (self._windows + 1.0))
        self._logs = [
            min(gain, self._window_max) + max(before, log_prior) + log1p(exp(-abs(before - log_prior)))
            for gain, before in zip(gains, self._logs, strict=True)
        ]

    @property
    def log_value(self) -> float:
        """The natural log of the evidence. Declaring the new version worse at `log(1 / α)` has a false positive rate of at most α."""
        kept = -log(self._windows + 1.0)  # prior weight of future windows
        peak = max(kept, *self._logs)
        return peak + log(exp(kept - peak) + sum(exp(value - peak) for value in self._logs) / len(FACTORS))
