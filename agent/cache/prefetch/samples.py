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
"""Weight of the predicted probability, in pseudo-observations."""
FADE: Final = 0.999
HORIZON: Final = 20
"""Caps the reservoir's effective history at this multiple of its size, so that old outcomes are replaced."""
EVALUATED_MIN: Final = 1_000
"""Minimum predictions before a ranker is evaluated."""
WORSE: Final = 1.02
"""A ranker is dismissed if its loss exceeds the chain's by this factor."""


class Features(NamedTuple):
    """One prediction's features, in the order of FEATURES.

    `idle_s` is the time since the key's last request by any visitor, and `asked` its decayed request count. `rank` is 0 for the most likely
    key. `trail` is the length of the visitor's history.
    """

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
        """Return the model input, with sizes and times on a logarithmic scale."""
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
    """Maps predicted probabilities to observed frequencies, with finer buckets for small probabilities."""

    def __init__(self) -> None:
        self._true = [0.0] * BUCKETS
        self._all = [0.0] * BUCKETS
        self._predicted = [0.0] * BUCKETS

    def learn(self, probability: float, requested: bool) -> None:
        at = _bucket(probability)
        self._true[at] = self._true[at] * FADE + requested
        self._all[at] = self._all[at] * FADE + 1.0
        self._predicted[at] = self._predicted[at] * FADE + probability

    def of(self, probability: float) -> float:
        """Scale a probability by its bucket's ratio of observed to predicted outcomes."""
        at = _bucket(probability)
        predicted = self._predicted[at] + PRIOR * probability
        return min(probability * (self._true[at] + PRIOR * probability) / predicted, 1.0) if predicted > 0.0 else 0.0


def loss(probability: float, requested: bool) -> float:
    """Return a predicted probability's log loss in nats."""
    bounded = min(max(probability, 0.001), 0.999)
    return -log(bounded if requested else 1.0 - bounded)


class PredictorComparison:
    """Compares the recent calibrated loss of the chain and a ranker on the same predictions."""

    def __init__(self) -> None:
        self.judged = 0
        self.chain = 0.0
        """Exponentially weighted mean loss."""
        self.ranker = 0.0

    def add(self, chain: float, ranker: float, requested: bool) -> None:
        self.judged += 1
        weight = max(1.0 - FADE, 1.0 / self.judged)
        self.chain += (loss(chain, requested) - self.chain) * weight
        self.ranker += (loss(ranker, requested) - self.ranker) * weight

    @property
    def lost(self) -> bool:
        """Whether the ranker performs worse than the chain."""
        return self.judged >= EVALUATED_MIN and self.ranker > WORSE * self.chain


def _bucket(probability: float) -> int:
    at = 0
    edge = 0.5
    while at < BUCKETS - 1 and probability < edge:
        edge /= 1.5
        at += 1
    return at


class Reservoir:
    """A reservoir sample of (features, whether the key was requested). `random_below(n)` returns an integer from 0 to n - 1."""

    def __init__(self, limit: int, random_below: Callable[[int], int]) -> None:
        self.limit = limit
        self.rows: list[tuple[tuple[float, ...], bool]] = []
        self.offered = 0
        self._random_below = random_below

    def add(self, row: tuple[float, ...], requested: bool) -> None:
        self.offered += 1
        if len(self.rows) < self.limit:
            self.rows.append((row, requested))
            return
        index = self._random_below(min(self.offered, HORIZON * self.limit))
        if index < self.limit:
            self.rows[index] = (row, requested)
