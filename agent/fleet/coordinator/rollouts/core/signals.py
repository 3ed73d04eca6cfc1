"""The ways in which a new version can be worse, and the evidence for each during one step."""

from collections.abc import Callable, Iterable, Mapping
from math import exp, inf, log, log1p, sqrt
from operator import attrgetter
from statistics import NormalDist
from typing import Final, NamedTuple

from agent.fleet.coordinator.rollouts.core.counts import Window

BASELINE_ALPHA: Final = 0.05
"""Probability that the old version's true rate exceeds its estimated upper bound. Evidence is measured against that bound."""
SLOW_WINDOWS: Final = 8
"""Windows of evidence needed to call a version slow. Slow requests come in bursts, after a process pause or a load spike."""
HOST_SLOW_SHARE: Final = 0.25
"""Fraction of slow requests attributed to the host once the old version has no traffic. An overloaded version is slow on nearly all."""
HOST_LATE_SHARE: Final = 0.5
"""The same for the first byte. Its threshold is not rounded up to a coarse bucket, so a busy host exceeds it more often."""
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
    """An anytime-valid sequential test of whether the new version is worse.

    If both versions are equal, a failed or slow request falls on the new one with a probability given by its traffic share, so shared
    outages count against neither. `Evidence` is the likelihood ratio of "worse by some factor since some window", mixed over factors and
    windows. It is a non-negative martingale, so under equality it ever exceeds 1/α with probability at most α (Ville's inequality; Ramdas
    et al., "Game-theoretic statistics and safe anytime-valid inference", Statistical Science 38(4), 2023). Repeating a fixed-sample test
    has no such bound.
    Accumulates evidence that the new version is worse.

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


class Signal(NamedTuple):
    """`name` is the `Window` field that counts bad requests, and `among` returns the requests that could have been bad."""

    name: str
    among: Callable[[Window], int]
    symptom: str
    weight: float
    """Its part of its group's false positive budget."""
    windows_min: int = 2
    rate_min: float = 0.0
    """The rate that is tolerated in any case when the old version has no requests to compare with."""
    is_compared: bool = True
    """False if single clients cause it. It is then always measured against `rate_min`, or the old version's rate if that is higher."""

    def bad(self, window: Window) -> int:
        count: int = getattr(window, self.name)
        return count


_EXPOSED: Final = attrgetter("exposed")
ERRORS: Final = Signal("errors", _EXPOSED, "fails more often", 0.7)
FAILURES: Final = (
    ERRORS,
    Signal("abandoned", _EXPOSED, "more often stays silent until the client gives up", 0.1, windows_min=3, rate_min=0.05),
    Signal("dropped", _EXPOSED, "closes WebSockets more often", 0.1, windows_min=3, rate_min=0.05),
    Signal("rejected", _EXPOSED, "refuses requests more often", 0.1, windows_min=3, rate_min=0.4, is_compared=False),
)
SLOW: Final = Signal("slow", attrgetter("requests"), "is slow more often", 0.5, SLOW_WINDOWS, HOST_SLOW_SHARE)
LATE: Final = Signal("late", attrgetter("responded"), "is slow to begin its responses more often", 0.5, SLOW_WINDOWS, HOST_LATE_SHARE)
DELAYS: Final = (SLOW, LATE)


def rate_bounds(old: Window, requests_min: int, others: int = 0) -> dict[str, float]:
    """Return an upper bound on each of the old version's rates. With fewer requests than `requests_min`, the missing ones count as good.

    `others` requests of another kind say nothing about how slow this kind is.
    """
    fewest = dict.fromkeys(FAILURES, requests_min) | dict.fromkeys(DELAYS, max(requests_min - others, 1))
    return {one.name: at_most(one.bad(old), max(one.among(old), count), BASELINE_ALPHA) for one, count in fewest.items()}


class SignalGroup:
    """The evidence of several signals. Their weighted mean is again a martingale, so it can be held to the same `threshold`."""

    def __init__(self, signals: Iterable[Signal], tolerance: float, threshold: float) -> None:
        self._evidence = {one: Evidence(tolerance, threshold - log(one.weight), one.windows_min) for one in signals}

    def add(self, new: Window, old: Window | None, old_rates: Mapping[str, float]) -> None:
        """Add a window. `old` is None if the old version has no traffic, and `old_rates` bounds its rates while it had some."""
        for signal, evidence in self._evidence.items():
            bad, among = signal.bad(new), signal.among(new)
            if old is not None and signal.is_compared:
                evidence.add_comparison(bad, among, signal.bad(old), signal.among(old))
                continue
            old_rate_now = signal.bad(old) / max(signal.among(old), 1) if old is not None else 0.0
            evidence.against(bad, among, max(old_rates.get(signal.name, 1.0), old_rate_now, signal.rate_min))

    @property
    def log_value(self) -> float:
        weighted = [log(signal.weight) + evidence.log_value for signal, evidence in self._evidence.items()]
        peak = max(weighted)
        return peak + log(sum(exp(value - peak) for value in weighted))

    @property
    def strongest(self) -> Signal:
        return max(self._evidence, key=lambda signal: log(signal.weight) + self._evidence[signal].log_value)
