"""Streaming anomaly detection in bounded memory, with one setting for all series.

A point is anomalous if it is unlike everything in recent history in its value, its moving average, the combination of both,
its volatility, or its distance from the same time on the previous seven days.
No distribution is assumed, so bursty and multimodal series stay quiet.
"""

from array import array
from bisect import bisect_left, insort
from collections import deque
from collections.abc import Iterable, Iterator
from math import log
from typing import Final, NamedTuple

HISTORY: Final = 4_000
WARM_UP: Final = 30
QUIET: Final = 60
"""Points after an alarm that count as the same event, unless they score `ESCALATION` times higher."""
ESCALATION: Final = 8.0
VALUE_GAP: Final = 0.025
LEVEL_GAP: Final = 0.25
CONTEXT_GAP: Final = 0.15
VOLATILITY_GAP: Final = 0.15
"""Distances to the nearest remembered point that count as anomalous, as shares of the remembered range."""
EXEMPLARS_MAX: Final = 256
LEVEL_WEIGHT: Final = 2.5
SEASONAL_EXCESS: Final = 0.15
DAY_S: Final = 86_400.0
SEASONAL_STEP_S: Final = 240.0


class Anomaly(NamedTuple):
    time: float
    value: float
    typical: float
    score: float
    """Multiples of the alarm threshold."""
    kind: str


class _Memory:
    """A sorted sliding window. Values enter after a delay, so that a gradual change cannot hide behind its own first steps."""

    def __init__(self, size: int, delay: int) -> None:
        self._size = size
        self._waiting: deque[float] = deque(maxlen=delay)
        self._arrivals = array("d")
        self.sorted = array("d")

    @property
    def spread(self) -> float:
        return self.sorted[-1] - self.sorted[0] if self.sorted else 0.0

    def add(self, value: float) -> None:
        self._waiting.append(value)
        if len(self._waiting) == self._waiting.maxlen:
            self._arrivals.append(self._waiting[0])
            insort(self.sorted, self._waiting[0])
        if len(self._arrivals) > self._size:
            del self.sorted[bisect_left(self.sorted, self._arrivals.pop(0))]

    def novelty(self, value: float, threshold: float, young: float, spread_min: float = 0.0) -> float:
        """The gap to the nearest value in multiples of the threshold, which is higher while fewer than `young` values are known."""
        known = self.sorted
        if len(known) < WARM_UP:
            return 0.0
        index = bisect_left(known, value)
        gap = min(abs(value - neighbour) for neighbour in known[max(index - 1, 0) : index + 1])
        spread = max(self.spread, spread_min, 1e-6 * abs(value), 1e-3 * gap)
        return gap / spread / (threshold * max(young / len(known), 1.0)) if spread else 0.0


class _Contexts:
    """Recent (value, moving average) pairs as complex numbers, thinned to the most recently matched `EXEMPLARS_MAX`."""

    def __init__(self) -> None:
        self._waiting: deque[complex] = deque(maxlen=24)
        self._matched_at: dict[complex, int] = {}

    def gap(self, value: float, level: float) -> float:
        point = complex(value, LEVEL_WEIGHT * level)
        return min([abs(point - other) for other in self._matched_at], default=0.0)

    def add(self, value: float, level: float, spread: float, count: int) -> None:
        self._waiting.append(complex(value, LEVEL_WEIGHT * level))
        point, known, radius = self._waiting[0], self._matched_at, spread * CONTEXT_GAP / 5
        point = next((other for other in reversed(known) if abs(point - other) <= radius), point)
        known.pop(point, None)
        known[point] = count
        oldest = next(iter(known))
        if len(known) > EXEMPLARS_MAX or count - known[oldest] > HISTORY:
            del known[oldest]


class Detector:
    """Call `check` on each point, then `learn` unless the point must not become part of normal behaviour."""

    def __init__(self) -> None:
        self._values = _Memory(HISTORY, 8)
        self._levels = _Memory(HISTORY, 32)
        self._residuals = _Memory(HISTORY // 2, 24)
        self._volatilities = _Memory(HISTORY, 32)
        self._contexts = _Contexts()
        self._last = self._volatility = 0.0
        self._count = 0
        self._level = self._smooth = self._residual = 0.0
        self._week_times = array("d")
        self._week_values = array("d")

    def check(self, at: float, value: float) -> Anomaly | None:
        level, _, residual = self._advance(at, value)
        score, kind = max((self._values.novelty(value, VALUE_GAP, 400), "value"), (self._levels.novelty(level, LEVEL_GAP, 200), "level"))
        known, residuals = self._values.sorted, self._residuals.sorted
        if len(known) >= WARM_UP and (spread := self._values.spread) > 1e-6 * abs(value):
            context = self._contexts.gap(value, level) / spread / (CONTEXT_GAP * max(400 / len(known), 1.0))
            volatility = self._volatilities.novelty(self._log_volatility(value), VOLATILITY_GAP, 400, spread_min=1.0)
            score, kind = max((score, kind), (context, "context"), (volatility, "volatility"))
        if len(residuals) >= WARM_UP and at - self._week_times[0] > 2 * DAY_S:
            usual = max(residuals[-1], 0.01 * self._values.spread, 1e-6 * abs(value))
            score, kind = max((score, kind), ((residual / usual - 1) / SEASONAL_EXCESS if usual else 0.0, "seasonal"))
        return Anomaly(at, value, known[len(known) // 2], score, kind) if score > 1 else None

    def learn(self, at: float, value: float) -> None:
        self._level, self._smooth, self._residual = self._advance(at, value)
        if self._count >= WARM_UP and self._values.spread:
            self._volatilities.add(self._log_volatility(value))
        self._volatility, self._last = self._next_volatility(value), value
        self._contexts.add(value, self._level, self._values.spread, self._count)
        self._count += 1
        self._values.add(value)
        self._levels.add(self._level)
        self._residuals.add(self._residual)
        times = self._week_times
        if not times or at - times[-1] >= SEASONAL_STEP_S:
            times.append(at)
            self._week_values.append(self._smooth)
            expired = max(bisect_left(times, at - 7 * DAY_S) - 1, 0)
            del times[:expired], self._week_values[:expired]

    def _advance(self, at: float, value: float) -> tuple[float, float, float]:
        """The slow and fast moving averages and the smoothed seasonal residual, as they would be after this point."""
        level = self._level + (value - self._level) / min(self._count + 1, 16)
        smooth = self._smooth + (value - self._smooth) / min(self._count + 1, 3)
        distance = min((abs(smooth - earlier) for earlier in self._earlier_days(at)), default=0.0)
        return level, smooth, self._residual + (distance - self._residual) / 8

    def _next_volatility(self, value: float) -> float:
        return self._volatility + (abs(value - self._last) - self._volatility) / min(self._count, 16) if self._count else 0.0

    def _log_volatility(self, value: float) -> float:
        """On a logarithmic scale a series that freezes stands out as much as one that becomes erratic."""
        return log(1000 * self._next_volatility(value) + self._values.spread)

    def _earlier_days(self, at: float) -> Iterator[float]:
        times, values = self._week_times, self._week_values
        for days in range(1, 8):
            then = at - days * DAY_S
            index = bisect_left(times, then)
            if 0 < index < len(times):
                share = (then - times[index - 1]) / (times[index] - times[index - 1])
                yield values[index - 1] + share * (values[index] - values[index - 1])


def alarms(points: Iterable[tuple[float, float]]) -> Iterator[Anomaly]:
    """One anomaly per event, each decided from earlier points only."""
    detector = Detector()
    quiet_until, last_score = 0, 0.0
    for index, (at, value) in enumerate(points):
        anomaly = detector.check(at, value)
        detector.learn(at, value)
        if anomaly is not None:
            if index >= quiet_until or anomaly.score > ESCALATION * last_score:
                quiet_until, last_score = index + QUIET, anomaly.score
                yield anomaly
            last_score = max(last_score, anomaly.score)
