"""Online linear regression with forgetting, and its error margin."""

from collections.abc import Sequence
from typing import Final

RIDGE: Final = 1e-3
"""Ridge penalty, which keeps weights small while data is scarce (Hoerl and Kennard, Technometrics 12(1), 1970)."""
ERROR_MAX: Final = 0.5
"""Each row's error is clipped to this. In log load it is a jump of two thirds."""


class Regression:
    """Exponentially weighted least squares. `keep` is the forgetting factor per row."""

    def __init__(self, features: int, keep: float) -> None:
        self.weights = [0.0] * features
        self._keep = keep
        self._products = [[0.0] * features for _ in range(features)]
        self._found = [0.0] * features

    def predict(self, row: Sequence[float]) -> float:
        return sum(weight * value for weight, value in zip(self.weights, row, strict=True))

    def learn(self, row: Sequence[float], found: float) -> None:
        usual = self.predict(row)
        found = usual + max(-ERROR_MAX, min(ERROR_MAX, found - usual))
        keep = self._keep
        self._products = [
            [keep * old + one * value for old, value in zip(line, row, strict=True)] for line, one in zip(self._products, row, strict=True)
        ]
        self._found = [keep * old + one * found for old, one in zip(self._found, row, strict=True)]
        self.weights = solve(self._products, self._found)


def solve(products: Sequence[Sequence[float]], found: Sequence[float]) -> list[float]:
    """Solve (products + RIDGE × I) × weights = found by Cholesky decomposition. `products` is positive semidefinite."""
    size = len(found)
    lower: list[list[float]] = []
    middle: list[float] = []
    for row in range(size):
        line: list[float] = []
        for column in range(row):
            other = lower[column]
            line.append((products[row][column] - sum(a * b for a, b in zip(line, other, strict=False))) / other[column])
        line.append((products[row][row] + RIDGE - sum(a * a for a in line)) ** 0.5)
        lower.append(line)
        middle.append((found[row] - sum(a * b for a, b in zip(line, middle, strict=False))) / line[row])
    weights = [0.0] * size
    for row in range(size - 1, -1, -1):
        rest = sum(lower[below][row] * weights[below] for below in range(row + 1, size))
        weights[row] = (middle[row] - rest) / lower[row][row]
    return weights


class Margin:
    """A margin that covers a given fraction of errors, whatever their distribution.

    It rises with each miss and falls with each hit, in units of the recent error size (Gibbs and Candès, Adaptive Conformal Inference,
    NeurIPS 2021).
    """

    STEP: Final = 0.05
    FADE: Final = 0.02
    OUTLIER: Final = 6.0
    """Errors are capped at this multiple of the usual one, or a single spike would widen the margin for an hour."""

    def __init__(self, quantile: float, usual: float = 0.1, start: float | None = None) -> None:
        """`usual` is the initial error size, and `start` the initial margin in multiples of it."""
        self.quantile = quantile
        self._usual = usual
        self._times = 4 * (quantile - 0.5) if start is None else start

    @property
    def value(self) -> float:
        return self._usual * self._times

    def learn(self, error: float, margin: float) -> None:
        """Update from an error and the margin that was in effect for that prediction."""
        self._times += self.STEP * (self.quantile - (error <= margin))
        self._usual += self.FADE * (min(abs(error), self.OUTLIER * self._usual + 0.01) - self._usual)
