"""Short-term load forecasting.

`Forecaster` is the interface. `Seasonal` combines the current trend with the same time on the last seven days, weighted by a
regression updated every minute. It works on logarithms because load grows multiplicatively.
"""

from collections import deque
from math import exp, log
from typing import Final, NamedTuple, Protocol

from agent.fleet.coordinator.scaling.core.regression import Margin, Regression

DAY: Final = 1_440
DAYS: Final = 7
SMOOTH: Final = 7
"""Half-width in minutes of the smoothing window used to compare days."""
KEPT: Final = DAY * (DAYS + 1)
OFFSET: Final = 1 / 6
"""Added to the load before taking logarithms, so that relative changes near zero are ignored."""
CHANGE_MAX: Final = 1.5
"""Maximum predicted change in log load, a factor of 4.5."""
KEEP: Final = 0.9995
"""Forgetting factor. The regression remembers about a day and a half."""
STEP_MIN: Final = 0.4
"""A one-minute change of the logarithm by this much, and far more than usual, is a step. No trend is measured across a step."""
TRAINING_ROWS_MIN: Final = 60
"""Training rows needed before forecasts are used."""


class Forecaster(Protocol):
    """Forecasts one load series from a sample per minute."""

    def learn(self, minute: int, value: float) -> None:
        """Add a sample. `minute` is Unix time / 60. Duplicate and late samples are ignored, and gaps repeat the last value."""

    def ahead(self, quantile: float) -> float | None:
        """Return that quantile of the load at the forecaster's horizon, or None without enough data."""


class Series:
    """Log loads of the last `KEPT` minutes, with prefix sums for their means."""

    def __init__(self) -> None:
        self.last = -1
        """The latest minute."""
        self._logs: list[float] = []
        self._sums: list[float] = [0.0]

    def __len__(self) -> int:
        return len(self._logs)

    def add(self, minute: int, value: float) -> int:
        """Append a sample, filling any gap. Return the number of minutes added, which is 0 for a late sample."""
        passed = minute - self.last if self._logs else 1
        if passed <= 0:
            return 0
        if passed > KEPT:
            self._logs, self._sums, passed = [], [0.0], 1
        now = log(max(value, 0.0) + OFFSET)
        for missing in range(passed - 1, -1, -1):
            self._logs.append(self._logs[-1] if missing else now)
            self._sums.append(self._sums[-1] + self._logs[-1])
        if len(self._logs) > 2 * KEPT:
            del self._logs[:-KEPT]
            del self._sums[: -KEPT - 1]
        self.last = minute
        return passed

    def at(self, back: int) -> float:
        """Return the log load `back` minutes ago."""
        return self._logs[-1 - back]

    def latest(self, count: int) -> list[float]:
        return self._logs[-count:]

    def mean(self, back: int, count: int) -> float:
        """Return the mean of `count` minutes, ending `back` minutes ago."""
        end = len(self._logs) - back
        start = max(end - count, 0)
        return (self._sums[end] - self._sums[start]) / (end - start)

    def season(self, back: int) -> float:
        """Return the smoothed log load around `back` minutes ago."""
        return self.mean(back - SMOOTH, 2 * SMOOTH + 1)


class Band(NamedTuple):
    """An expected load and its prediction interval."""

    low: float
    middle: float
    high: float


class Seasonal:
    """Forecasts `horizon` minutes ahead, which must be less than a day."""

    def __init__(self, horizon: int, quantiles: tuple[float, ...] = (0.5, 0.8)) -> None:
        self.horizon = horizon
        self.series = Series()
        self.learnt = 0
        self._step_at = -DAY
        self._usual_change = STEP_MIN
        self._regression = Regression(6, KEEP)
        self._margins = {quantile: Margin(quantile) for quantile in quantiles}
        self._waiting: deque[tuple[tuple[float, ...], float, dict[float, float]]] = deque()
        """Predictions awaiting their outcome: (features, log load, margins) when each was made."""

    def learn(self, minute: int, value: float) -> None:
        if self.series.add(minute, value) > 1:
            self._waiting.clear()  # their outcomes fell into the gap
        elif self.series.last != minute:
            return
        if len(self.series) <= 60:
            return
        change = abs(self.series.at(0) - self.series.at(1))
        if change > max(STEP_MIN, 6 * self._usual_change):
            self._step_at = minute
        self._usual_change += (min(change, STEP_MIN) - self._usual_change) / 60
        if len(self._waiting) == self.horizon:
            row, then, margins = self._waiting.popleft()
            found = self.series.at(0) - then
            error = found - self._change(row)
            for quantile, margin in self._margins.items():
                margin.learn(error, margins[quantile])
            self._regression.learn(row, found)
            self.learnt += 1
        now = {quantile: margin.value for quantile, margin in self._margins.items()}
        self._waiting.append((self._row(), self.series.at(0), now))

    def expected(self) -> float | None:
        """Return the point forecast, without a margin."""
        if self.learnt < TRAINING_ROWS_MIN or not self._waiting:
            return None
        return max(exp(self.series.at(0) + self._change(self._waiting[-1][0])) - OFFSET, 0.0)

    def ahead(self, quantile: float) -> float | None:
        middle = self.expected()
        if middle is None:
            return None
        margin = self._margins.setdefault(quantile, Margin(quantile))
        return max((middle + OFFSET) * exp(margin.value) - OFFSET, 0.0)

    def inputs(self) -> tuple[float, ...]:
        """The regression's inputs for the latest minute. Available whenever `expected` is."""
        return self._waiting[-1][0]

    def _change(self, row: tuple[float, ...]) -> float:
        return max(-CHANGE_MAX, min(CHANGE_MAX, self._regression.predict(row)))

    def _row(self) -> tuple[float, ...]:
        series, now = self.series, self.series.at(0)
        days = [
            series.season(day * DAY - self.horizon) - series.season(day * DAY)
            for day in range(1, DAYS + 1)
            if len(series) > day * DAY + SMOOTH
        ]
        steady = series.last - self._step_at
        return (
            *(now - series.mean(1, min(span, steady)) if steady else 0.0 for span in (3, 15, 60)),
            0.05,
            sum(days) / len(days) if days else 0.0,
            days[0] if days else 0.0,
        )
