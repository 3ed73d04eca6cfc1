"""Forecasts each hour's peak minute for the next day, with prediction intervals."""

from collections import deque
from math import exp, log
from typing import Final

from agent.fleet.coordinator.scaling.core.forecast import OFFSET, Band
from agent.fleet.coordinator.scaling.core.regression import Margin

HOURS: Final = 24
DAYS: Final = 7
LOW: Final = 0.1
HIGH: Final = 0.9
USUAL: Final = 0.5
"""Initial estimate of the day-to-day error in log load: roughly 50% more or a third less."""


class DailyForecaster:
    """Predicts each hour as the mean of yesterday's value and last week's average.

    Each hour's error adjusts the interval's bounds towards the 10th and 90th percentiles.
    """

    def __init__(self) -> None:
        self._hours: deque[float] = deque(maxlen=HOURS * DAYS)
        """Log peak load of each past hour."""
        self._margins = (Margin(LOW, USUAL), Margin(HIGH, USUAL))
        self._planned: deque[tuple[float, float]] = deque(maxlen=HOURS)
        """The margins in effect at each recent hour, against which those forecasts are scored."""
        self._hour = -1
        self._most = 0.0

    def learn(self, minute: int, value: float) -> None:
        """Add a sample. `minute` is Unix time / 60 and must increase."""
        hour = minute // 60
        if hour < self._hour:
            return
        if self._hour >= 0:
            for _ in range(min(hour - self._hour, HOURS * DAYS)):
                self._end_hour()
        self._most = max(self._most, value) if hour == self._hour else value
        self._hour = hour

    def ahead(self) -> list[tuple[int, Band]]:
        """Return (start as Unix time, load band) for the next 24 hours. Empty until a full day is known."""
        if len(self._hours) < HOURS:
            return []
        low, high = (margin.value for margin in self._margins)
        found = []
        for offset in range(HOURS):
            middle = self._predict(offset)
            band = Band(*(max(exp(middle + by) - OFFSET, 0.0) for by in (min(low, 0.0), 0.0, max(high, 0.0))))
            found.append(((self._hour + offset) * 3600, band))
        return found

    def _predict(self, offset: int) -> float:
        """Predict the log load `offset` hours ahead from the same hour of earlier days."""
        same = [self._hours[back] for back in range(offset - HOURS, -len(self._hours) - 1, -HOURS)]
        return (same[0] + sum(same) / len(same)) / 2

    def _end_hour(self) -> None:
        found = log(self._most + OFFSET)
        if len(self._hours) >= HOURS:
            error = found - self._predict(0)
            planned = self._planned[0] if self._planned else (0.0, 0.0)
            for margin, value in zip(self._margins, planned, strict=True):
                margin.learn(error, value)
            self._planned.append((self._margins[0].value, self._margins[1].value))
        self._hours.append(found)
