"""Records prediction outcomes, for calibration and ranker training.

Prefetched predictions and a sample of the others are tracked for a while; one requested in that time counts as useful. Reservoir
sampling bounds the rows (Vitter, ACM TOMS 11(1), 1985).
"""

from collections.abc import Callable
from math import log, log1p
from typing import Final, NamedTuple

FEATURES: Final = ("probability", "order", "seen", "rank", "size", "cost_ms", "idle_s", "asked", "trail")
BUCKETS: Final = 12
PRIOR: Final = 4.0
"""So many guesses' worth of belief in the probability that was named, before what was seen counts."""
FADE: Final = 0.999
HORIZON: Final = 20
"""A new row counts as one of so many times the rows that are kept: what became of guesses long ago gives way."""
JUDGED_LEAST: Final = 1_000
"""Guesses before a ranker's word is judged…"""
WORSE: Final = 1.02
"""…and dismissed, where its loss is so much greater than the chain's."""


class Features(NamedTuple):
    """Of one guess; in the order of FEATURES. idle_s: since the key was asked for last, by anybody. asked: how often it was, fading.
    rank: 0 for the likeliest. trail: keys that the visitor had asked for."""

    probability: float
    order: int
    seen: int
    rank: int
    size: int
    cost_ms: float
    idle_s: float
    asked: float
    trail: int

    def row(self) -> tuple[float, ...]:
        """For a forest: sizes and times by their logarithm."""
        return (
            self.probability,
            float(self.order),
            log1p(self.seen),
            float(self.rank),
            log1p(self.size),
            log1p(self.cost_ms),
            log1p(self.idle_s),
            log1p(self.asked),
            float(self.trail),
        )


class Calibration:
    """From the probability that was named to the share of such guesses that came true, in buckets that are finer where it is small."""

    def __init__(self) -> None:
        self._true = [0.0] * BUCKETS
        self._all = [0.0] * BUCKETS
        self._named = [0.0] * BUCKETS

    def learn(self, probability: float, came: bool) -> None:
        at = _bucket(probability)
        self._true[at] = self._true[at] * FADE + came
        self._all[at] = self._all[at] * FADE + 1.0
        self._named[at] = self._named[at] * FADE + probability

    def of(self, probability: float) -> float:
        """What is to be expected where this is named: as much more or less as it was in its bucket so far."""
        at = _bucket(probability)
        named = self._named[at] + PRIOR * probability
        return min(probability * (self._true[at] + PRIOR * probability) / named, 1.0) if named > 0.0 else 0.0


def loss(likely: float, came: bool) -> float:
    """Logarithmic, in nats, of a probability that was named."""
    bounded = min(max(likely, 0.001), 0.999)
    return -log(bounded if came else 1.0 - bounded)


class PredictorComparison:
    """How well the chain's word and a ranker's did of late on the same guesses, each as far as it was believed."""

    def __init__(self) -> None:
        self.judged = 0
        self.chain = 0.0
        """Mean loss, fading."""
        self.ranker = 0.0

    def add(self, chain: float, ranker: float, came: bool) -> None:
        self.judged += 1
        weight = max(1.0 - FADE, 1.0 / self.judged)
        self.chain += (loss(chain, came) - self.chain) * weight
        self.ranker += (loss(ranker, came) - self.ranker) * weight

    @property
    def lost(self) -> bool:
        """Whether the ranker is worse than none."""
        return self.judged >= JUDGED_LEAST and self.ranker > WORSE * self.chain


def _bucket(probability: float) -> int:
    at = 0
    edge = 0.5
    while at < BUCKETS - 1 and probability < edge:
        edge /= 1.5
        at += 1
    return at


class Reservoir:
    """rows: features and whether the guess came true. random_below(n): 0 to n - 1."""

    def __init__(self, limit: int, random_below: Callable[[int], int]) -> None:
        self.limit = limit
        self.rows: list[tuple[tuple[float, ...], bool]] = []
        self.offered = 0
        self._random_below = random_below

    def add(self, row: tuple[float, ...], came: bool) -> None:
        self.offered += 1
        if len(self.rows) < self.limit:
            self.rows.append((row, came))
            return
        place = self._random_below(min(self.offered, HORIZON * self.limit))
        if place < self.limit:
            self.rows[place] = (row, came)
