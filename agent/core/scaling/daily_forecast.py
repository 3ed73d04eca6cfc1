"""Forecasts each hour's peak minute for the next day, with prediction intervals."""

from collections import deque
from math import exp, log
from typing import Final

from agent.core.scaling.forecast import OFFSET, Band
from agent.core.scaling.regression import Margin

HOURS: Final = 24
DAYS: Final = 7
LOW: Final = 0.1
HIGH: Final = 0.9
USUAL: Final = 0.5
"""To begin with, a day is half as much again as the one before, or a third less."""


class DailyForecaster:
    """Expects half of what was yesterday and half of the usual of the last week, by the hour; each hour that passes says how far off that
    was, and moves the bands so that nine of ten stay below the upper and above the lower."""

    def __init__(self) -> None:
        self._hours: deque[float] = deque(maxlen=HOURS * DAYS)
        """Logarithms of the busiest minutes of past hours."""
        self._margins = (Margin(LOW, USUAL), Margin(HIGH, USUAL))
        self._planned: deque[tuple[float, float]] = deque(maxlen=HOURS)
        """The margins as they were at each of the last hours: what was planned with."""
        self._hour = -1
        self._most = 0.0

    def learn(self, minute: int, value: float) -> None:
        """minute: Unix time / 60; rising."""
        hour = minute // 60
        if hour < self._hour:
            return
        if self._hour >= 0:
            for _ in range(min(hour - self._hour, HOURS * DAYS)):
                self._end_hour()
        self._most = max(self._most, value) if hour == self._hour else value
        self._hour = hour

    def ahead(self) -> list[tuple[int, Band]]:
        """The next 24 hours: (Unix time of the beginning, load). Empty before a whole day is known."""
        if len(self._hours) < HOURS:
            return []
        low, high = (margin.value for margin in self._margins)
        found = []
        for place in range(HOURS):
            middle = self._usual(place)
            band = Band(*(max(exp(middle + by) - OFFSET, 0.0) for by in (min(low, 0.0), 0.0, max(high, 0.0))))
            found.append(((self._hour + place) * 3600, band))
        return found

    def _usual(self, place: int) -> float:
        """Of the hour that comes after `place` others, from those of the same time of day."""
        same = [self._hours[back] for back in range(place - HOURS, -len(self._hours) - 1, -HOURS)]
        return (same[0] + sum(same) / len(same)) / 2

    def _end_hour(self) -> None:
        found = log(self._most + OFFSET)
        if len(self._hours) >= HOURS:
            error = found - self._usual(0)
            planned = self._planned[0] if self._planned else (0.0, 0.0)
            for margin, value in zip(self._margins, planned, strict=True):
                margin.learn(error, value)
            self._planned.append((self._margins[0].value, self._margins[1].value))
        self._hours.append(found)
