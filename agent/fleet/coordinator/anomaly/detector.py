"""Streaming anomaly detection in bounded memory, with one setting for all series.

Five scores measure how far a point is from everything in recent history: its value, its sustained offset from the median, its value
given the moving average, its volatility, and its distance from the same time on the previous seven days. Three more
find a fault that resembles an earlier one. A sum above 1 is anomalous. No distribution is assumed, so bursty and multimodal
series stay quiet.
"""

from array import array
from bisect import bisect_left, insort
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from math import copysign, log, sqrt
from statistics import median, median_low
from typing import Final, NamedTuple

HISTORY: Final = 4_000
WARM_UP: Final = 30
QUIET_MIN: Final = 20
QUIET_MAX: Final = 150
"""Points after an alarm that count as the same event, unless they score `ESCALATION` times higher."""
ESCALATION: Final = 3.0
CALM: Final = 8
"""An event also lasts until this many points in a row are normal, because the moving averages echo it."""
YOUNG: Final = 400
"""Scores are discounted until this many points are known."""
VALUE_GAP: Final = 0.059
LEVEL_GAP: Final = 0.27
CONTEXT_GAP: Final = 0.33
VOLATILITY_GAP: Final = 0.26
"""Distances to the nearest remembered point that score 1, as shares of the remembered range."""
EXEMPLARS_MAX: Final = 256
LEVEL_WEIGHT: Final = 2.5
SEASONAL_EXCESS: Final = 0.66
EXEMPLAR_RADIUS: Final = 0.03
JUMP_EXCESS: Final = 1.2
DAILY_EXCESS: Final = 0.6
DAILY_DEVIATIONS: Final = 22.0
"""What scores 1 for a jump, for a point's distance from the same time on earlier days, and for the smoothed distance."""
DAY_S: Final = 86_400.0
SEASONAL_STEP_S: Final = 240.0
KNOWN_MIN: Final = 30
WINDOW_MIN: Final = 100
DELAY: Final = 4
LEVEL_SHARE: Final = 0.1
"""Added to a range as a share of the series' level, so that tiny changes in a very steady series score low."""
DROP_WEIGHT: Final = 0.7
FLOAT32_MAX: Final = 3e38


# Scores for points that are rare even though something like them has happened before. A comparison with the nearest remembered point goes
# blind to a fault after its first occurrence. These scores compare with the bulk of recent points, so a fault must become frequent before
# it counts as normal.


class Tails:
    """The range of a sliding window without its `ignored` + `share` most extreme values at each end."""

    def __init__(self, ignored: int, share: float) -> None:
        self._ignored, self._share = ignored, share
        self._waiting: deque[float] = deque(maxlen=DELAY + 1)
        self._arrivals = array("f")
        self._sorted = array("f")

    def add(self, value: float, window: int) -> None:
        self._waiting.append(max(-FLOAT32_MAX, min(FLOAT32_MAX, value)))
        if len(self._waiting) > DELAY:
            self._arrivals.append(self._waiting[0])
            insort(self._sorted, self._arrivals[-1])
        while len(self._arrivals) > max(window, WINDOW_MIN):
            del self._sorted[bisect_left(self._sorted, self._arrivals.pop(0))]

    def excess(self, value: float, level: float) -> float:
        """How far a value lies outside the range, in multiples of the range."""
        known = self._sorted
        if len(known) < KNOWN_MIN:
            return 0.0
        skipped = min(self._ignored + int(self._share * len(known)), len(known) // 20)
        low, high = known[skipped], known[-1 - skipped]
        beyond = max(value - high, DROP_WEIGHT * (low - value), 0.0)
        width = max(high - low, (known[-1] - known[0]) / 50) + LEVEL_SHARE * abs(level)
        return beyond / max(width, beyond / 100) if beyond else 0.0


class Deviation:
    """An exponentially weighted z-score."""

    def __init__(self) -> None:
        self._waiting: deque[float] = deque(maxlen=3)
        self._mean = self._variance = 0.0
        self._count = 0

    def add(self, value: float, window: int) -> None:
        self._waiting.append(value)
        self._count += 1
        gain, change = 1 / min(self._count, max(window, WINDOW_MIN) / 2), self._waiting[0] - self._mean
        self._mean += gain * change
        self._variance = (1 - gain) * (self._variance + gain * change * change)

    def score(self, value: float, resolution: float) -> float:
        distance = abs(value - self._mean)
        return distance / max(sqrt(self._variance), resolution, distance / 300) if distance and self._count >= KNOWN_MIN else 0.0


class Anomaly(NamedTuple):
    time: float
    value: float
    typical: float
    score: float
    """Multiples of the alarm threshold."""
    kind: str
    """The score that contributed most."""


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

    @property
    def robust_spread(self) -> float:
        """Between the full range and that of the central 98%, so that one old spike hides fewer later ones."""
        tail = len(self.sorted) // 100
        return sqrt(self.spread * max(self.sorted[-1 - tail] - self.sorted[tail], self.spread / 10))

    @property
    def median(self) -> float:
        return self.sorted[len(self.sorted) // 2]

    def add(self, value: float) -> None:
        self._waiting.append(value)
        if len(self._waiting) == self._waiting.maxlen:
            self._arrivals.append(self._waiting[0])
            insort(self.sorted, self._waiting[0])
        if len(self._arrivals) > self._size:
            del self.sorted[bisect_left(self.sorted, self._arrivals.pop(0))]

    def novelty(self, value: float, spread: float) -> float:
        """The gap to the nearest value as a share of `spread`."""
        known = self.sorted
        if len(known) < WARM_UP:
            return 0.0
        index = bisect_left(known, value)
        gap = min(abs(value - neighbour) for neighbour in known[max(index - 1, 0) : index + 1])
        return gap / max(spread, 1e-3 * gap) if gap else 0.0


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
        point, known, radius = self._waiting[0], self._matched_at, spread * EXEMPLAR_RADIUS
        point = next((other for other in reversed(known) if abs(point - other) <= radius), point)
        known.pop(point, None)
        known[point] = count
        oldest = next(iter(known))
        if len(known) > EXEMPLARS_MAX or count - known[oldest] > HISTORY:
            del known[oldest]


class Detector:
    """Call `check` on each point, then `learn` unless the point must not become part of normal behaviour."""

    def __init__(self) -> None:
        self._values = _Memory(2 * HISTORY, 8)
        self._offsets = _Memory(HISTORY, 48)
        self._residuals = _Memory(HISTORY, 24)
        self._volatilities = _Memory(HISTORY, 32)
        self._contexts = _Contexts()
        self._last = self._volatility = self._offset = 0.0
        self._count = 0
        self._level = self._smooth = self._residual = 0.0
        self._week_times = array("d")
        self._week_values = array("d")
        self._week_raw = array("d")
        self._jumps, self._daily, self._daily_trend = Tails(3, 0.003), Tails(5, 0.0), Deviation()
        self._recent = self._size = self._daily_smooth = self._first_at = 0.0

    def check(self, at: float, value: float) -> Anomaly | None:
        values, residuals = self._values, self._residuals.sorted
        if len(values.sorted) < WARM_UP:
            return None
        level, _, residual = self._advance(at, value)
        resolution = 1e-6 * abs(value)
        scores = {"value": values.novelty(value, max(values.robust_spread, resolution)) / VALUE_GAP}
        if values.spread > resolution:
            offset_spread = max(self._offsets.spread, 0.05 * sqrt(values.robust_spread))  # a noiseless series may have none
            scores["level"] = self._offsets.novelty(self._next_offset(value), offset_spread) / LEVEL_GAP
            scores["context"] = self._contexts.gap(value, level) / values.spread / CONTEXT_GAP
            volatility = self._volatilities.novelty(self._log_volatility(value), max(self._volatilities.spread, 1.0))
            scores["volatility"] = volatility / VOLATILITY_GAP
        if len(values.sorted) < YOUNG:
            scores = {kind: score * (len(values.sorted) / YOUNG) ** 1.5 for kind, score in scores.items()}
        if len(residuals) >= WARM_UP and at - self._week_times[0] > 2 * DAY_S:
            usual = max(residuals[-1], 0.01 * values.spread, resolution)
            scores["seasonal"] = max(residual / usual - 1, 0.0) / SEASONAL_EXCESS if usual else 0.0
        scores["jump"] = (self._jumps.excess(value - self._recent, self._size) / JUMP_EXCESS) ** 2
        if at - self._first_at >= 3 * DAY_S:
            distance = self._daily_distance(at, value)
            trend = self._daily_trend.score(self._daily_smooth + (distance - self._daily_smooth) / 3, resolution)
            daily = (self._daily.excess(distance, self._size) / DAILY_EXCESS) ** 2 + (trend / DAILY_DEVIATIONS) ** 2
            scores["seasonal"] = scores.get("seasonal", 0.0) + daily
        total = sum(scores.values())
        return Anomaly(at, value, values.median, total, max(scores, key=scores.__getitem__)) if total > 1 else None

    def learn(self, at: float, value: float) -> None:
        self._learn_outliers(at, value)
        self._level, self._smooth, self._residual = self._advance(at, value)
        if self._count >= WARM_UP and self._values.spread:
            self._volatilities.add(self._log_volatility(value))
            self._offset = self._next_offset(value)
            self._offsets.add(self._offset)
        self._volatility, self._last = self._next_volatility(value), value
        self._contexts.add(value, self._level, self._values.spread, self._count)
        self._count += 1
        self._values.add(value)
        self._residuals.add(self._residual)
        times = self._week_times
        if not times or at - times[-1] >= SEASONAL_STEP_S:
            times.append(at)
            self._week_values.append(self._smooth)
            self._week_raw.append(value)
            expired = max(bisect_left(times, at - 7 * DAY_S) - 1, 0)
            del times[:expired], self._week_values[:expired], self._week_raw[:expired]

    def _learn_outliers(self, at: float, value: float) -> None:
        if not self._count:
            self._recent, self._size, self._first_at = value, value, at
        per_day = min(DAY_S * self._count / max(at - self._first_at, 1.0), 1e6)
        distance = self._daily_distance(at, value)
        self._daily_smooth += (distance - self._daily_smooth) / 3
        self._jumps.add(value - self._recent, min(int(14 * per_day), HISTORY))
        if at - self._first_at >= DAY_S:
            self._daily.add(distance, min(int(7 * per_day), HISTORY))
            self._daily_trend.add(self._daily_smooth, int(2 * per_day))
        self._recent += (value - self._recent) / 8
        self._size += (value - self._size) / 50

    def usual_at(self, at: float) -> float | None:
        """The median value at this time of day in the previous week."""
        earlier = list(self._earlier_days(at, self._week_raw))
        return median_low(earlier) if earlier else None

    def _daily_distance(self, at: float, value: float) -> float:
        """With fewer than three earlier days, a median would echo their faults."""
        earlier = list(self._earlier_days(at, self._week_raw))
        return value - median(earlier) if len(earlier) >= 3 else min((value - other for other in earlier), key=abs, default=0.0)

    def _advance(self, at: float, value: float) -> tuple[float, float, float]:
        """The slow and fast moving averages and the smoothed seasonal residual, as they would be after this point."""
        level = self._level + (value - self._level) / min(self._count + 1, 16)
        smooth = self._smooth + (value - self._smooth) / min(self._count + 1, 3)
        distance = min((abs(smooth - earlier) for earlier in self._earlier_days(at, self._week_values)), default=0.0)
        return level, smooth, self._residual + (distance - self._residual) / 8

    def _next_offset(self, value: float) -> float:
        """The square root makes a small lasting shift outweigh a tall spike."""
        offset = value - self._values.median
        return self._offset + (copysign(sqrt(abs(offset)), offset) - self._offset) / 24

    def _next_volatility(self, value: float) -> float:
        return self._volatility + (abs(value - self._last) - self._volatility) / min(self._count, 16) if self._count else 0.0

    def _log_volatility(self, value: float) -> float:
        """On a logarithmic scale a series that freezes stands out as much as one that becomes erratic."""
        return log(1000 * self._next_volatility(value) + self._values.spread)

    def _earlier_days(self, at: float, values: Sequence[float]) -> Iterator[float]:
        times = self._week_times
        for days in range(1, 8):
            then = at - days * DAY_S
            index = bisect_left(times, then)
            if 0 < index < len(times):
                share = (then - times[index - 1]) / (times[index] - times[index - 1])
                yield values[index - 1] + share * (values[index] - values[index - 1])


def quiet_period(points_seen: int) -> int:
    """Grows with the history, so that one alarm never mutes a large share of a short series."""
    return min(max(points_seen // 30, QUIET_MIN), QUIET_MAX)


def alarms(points: Iterable[tuple[float, float]]) -> Iterator[Anomaly]:
    """One anomaly per event, each decided from earlier points only."""
    detector = Detector()
    quiet_until, last_score = 0, 0.0
    for index, (at, value) in enumerate(points):
        anomaly = detector.check(at, value)
        detector.learn(at, value)
        if anomaly is not None:
            if index >= quiet_until or anomaly.score > ESCALATION * last_score:
                quiet_until, last_score = index + quiet_period(index), anomaly.score
                yield anomaly
            quiet_until, last_score = max(quiet_until, index + CALM + 1), max(last_score, anomaly.score)
