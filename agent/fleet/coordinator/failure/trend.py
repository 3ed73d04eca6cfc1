"""Predicts when a signal will reach its limit. Values are shares of the limit, and time is counted in samples."""

from collections import deque
from itertools import accumulate, pairwise
from math import copysign, log, sqrt
from operator import sub
from typing import Final, NamedTuple

from agent.core.models.forest import Forest
from agent.core.models.spec import ModelSpec, Sample

HISTORY: Final = 360
LEAD: Final = 57
"""Alarm when the limit is this many samples away: about ten minutes at the default interval."""
NEVER: Final = 1_000.0
BLOCKS: Final = (12, 18, 27, 40, 60, 90, 120)
"""Each candidate window is three blocks long."""
WARM_UP: Final = 90
"""Growth right after start says little: heaps and caches are still filling."""
CLEAR_GROWTH: Final = 2.0
BEND_NOISE: Final = 0.5
"""Growth and curvature that count as more than noise, relative to the largest fall."""
ACCELERATION_TRUST: Final = 0.3
"""Acceleration is damped, because the onset of a steady leak looks like it too."""
SUSTAINED_BLOCK: Final = 40
FAMILIAR_RISE: Final = 2.0
"""A rise of less than this many times a fall seen earlier must last three such blocks."""
FALLS_KEPT: Final = 2 * 24 * 7
"""One per half `HISTORY`: a week at the default interval."""
UNEVEN: Final = 0.6
"""Growth whose rate varies by this share is expected to return to its long-run average."""
PEAK_CARRY: Final = 0.7
"""Past peaks are carried forward at less than the full slope, because the highest of noisy values overstates the level."""
STRIDE: Final = 3
CONFIRMATIONS: Final = 2
CLEARANCES: Final = 10
EXHAUSTED: Final = 0.99


class Trend(NamedTuple):
    """The result of the trend rule, and the learned model's features."""

    remaining: float
    linear_remaining: float
    level: float
    slope: float
    acceleration: float
    recent_slope: float
    drawdown: float
    above_peak: float
    window: float
    age: float


FAILURE_MODEL: Final = ModelSpec(
    name="failure", features=Trend._fields, rules=("trend", "linear"), objective="binary", samples_min=500, trial=100
)


def _slope(values: list[float]) -> float:
    """By least squares."""
    count = len(values)
    middle = (count - 1) / 2
    return sum((index - middle) * value for index, value in enumerate(values)) * 12 / (count * (count * count - 1))


def linear_remaining(values: list[float]) -> float:
    """The baseline: a straight line through the last 60 samples, like Prometheus' `predict_linear` over ten minutes."""
    recent = values[-60:]
    slope = _slope(recent)
    return _time_to_cover(1 - sum(recent) / len(recent) - slope * (len(recent) - 1) / 2, slope, 0.0)


def _time_to_cover(distance: float, slope: float, rate: float) -> float:
    """For a slope that grows or decays exponentially at `rate`."""
    if slope <= 0 or distance * rate / slope <= -1:
        return NEVER
    return max(min(log(1 + distance * rate / slope) / rate if abs(rate) > 1e-6 else distance / slope, NEVER), 0.0)


def _largest_fall(values: list[float]) -> float:
    return float(max(map(sub, accumulate(values, max), values, strict=False)))


def _since_outgrown_fall(values: list[float]) -> list[float]:
    """Drop the history up to a cleanup that has not recurred, although the signal has passed the level that triggered it."""
    peaks = list(accumulate(values, max))
    falls = list(map(sub, peaks, values, strict=False))
    deepest = max(falls)
    trough = next(index for index in reversed(range(len(falls))) if falls[index] >= 0.9 * deepest)
    rest = values[trough:]
    outgrown = len(rest) >= WARM_UP and min(rest[-BLOCKS[0] :]) > peaks[trough] and deepest > 3 * _largest_fall(rest)
    return rest if outgrown else values


def _unevenness(window: list[float]) -> float:
    """From 0 for growth along a smooth curve to 1 for growth in fits and starts."""
    size = len(window) // 9
    gains = [later - earlier for earlier, later in pairwise(sum(window[part * size : (part + 1) * size]) for part in range(9))]
    mean, change = sum(gains) / len(gains), _slope(gains)
    variance = sum((gain - mean - change * (index - 3.5)) ** 2 for index, gain in enumerate(gains)) / (len(gains) - 2)
    return min(variance / (UNEVEN * mean) ** 2, 1.0) if mean > 1e-9 else 1.0


def _long_run_slope(values: list[float], size: int, slope: float) -> float:
    """The average slope since the growth began, from the means of blocks of `size` samples."""
    means = [sum(values[end - size : end]) / size for end in range(len(values), size - 1, -size)][:18]
    while len(means) > 3 and means[-3] - means[-1] < 0.5 * slope * size:
        means.pop()
    return (means[0] - means[-1]) / (size * (len(means) - 1))


def fit(values: list[float], earlier_fall: float = 0.0) -> Trend | None:
    """Extrapolate the shortest window whose growth clearly exceeds the largest fall in the history. None if nothing grows.

    The largest fall measures noise and garbage collection alike, so a sawtooth is judged over whole cycles. Growth that slows is
    extrapolated to its plateau, which separates a warming cache from a leak. `earlier_fall` is the largest fall of the past week: a
    signal that has surged and recovered before must grow for longer.
    """
    if len(values) < WARM_UP or max(values[-BLOCKS[0] :]) < 0.15:
        return None
    if max(values[-LEAD:]) + 4 * (max(values[-LEAD:]) - min(values[-LEAD:])) < 0.9:  # too flat to get near the limit
        return None
    values = _since_outgrown_fall(values)
    drawdown = _largest_fall(values)
    familiar = len(values) >= 3 * SUSTAINED_BLOCK and max(values[-LEAD:]) - min(values) < FAMILIAR_RISE * earlier_fall
    jump = max(map(sub, values[-LEAD:], values[-LEAD - 1 :], strict=False))
    drawdown = max(drawdown, jump)  # if growth comes in steps, a window must span several
    for size in (size for size in BLOCKS if 3 * size <= len(values) and (size >= SUSTAINED_BLOCK or not familiar)):
        blocks = values[-3 * size : -2 * size], values[-2 * size : -size], values[-size:]
        first, second, third = (sum(block) / size for block in blocks)
        if third - first > CLEAR_GROWTH * drawdown:
            break
    if third - first <= max(0.3 * drawdown, 1e-4):
        return None
    bend = third - 2 * second + first
    bend = copysign(max(abs(bend) - BEND_NOISE * drawdown / sqrt(size), 0.0), bend)
    earlier, later = (third - first - bend) / 2, (third - first + bend) / 2
    ratio = later / earlier if earlier > 0 and later > 0 else 0.0
    factor = max(ratio, 0.05) if ratio < 1 else min(ratio, 2.0) ** ACCELERATION_TRUST
    rate, slope = log(factor) / size, later / size * factor
    level = max(value + PEAK_CARRY * later / size * age for age, value in enumerate(reversed(blocks[2])))  # peaks reach the limit first
    uneven, average = _unevenness(values[-3 * size :]), _long_run_slope(values, size, later / size)
    if average < slope:
        rate, slope = rate * (1 - uneven), slope + uneven * (average - slope)
    recent_slope = _slope(blocks[2])
    rising = min(blocks[0]) < min(blocks[1]) < min(blocks[2]) and max(blocks[0]) < max(blocks[1]) < max(blocks[2])
    steady = rising and 0 < ratio < 3 and recent_slope * size > 0.6 * later - 0.5 * drawdown
    surge = familiar and first - min(values) < 0.2 * (third - first)  # growth throughout the window gives at least a quarter
    remaining = _time_to_cover(1 - level, slope, rate) if steady and not surge else NEVER
    above_peak = max(blocks[2]) - max(values[:-size])
    return Trend(
        remaining, linear_remaining(values), level, slope, min(ratio, 10), recent_slope, drawdown, above_peak, 3 * size, len(values)
    )


class Predictor:
    """Follows one signal, and labels its own past trends for training once their outcome is known."""

    def __init__(self) -> None:
        self.values: deque[float] = deque(maxlen=HISTORY)
        self.remaining: float | None = None
        """Samples until the limit, while a failure is predicted."""
        self.window = 0
        """The number of samples that the prediction rests on."""
        self._count = self._for = self._against = 0
        self._falls: deque[float] = deque(maxlen=FALLS_KEPT)
        self._fall = self._alarm_level = 0.0
        self._unlabelled: deque[tuple[int, float, Trend]] = deque()

    def observe(self, at: float, share: float, forest: Forest | None = None) -> list[Sample]:
        """Add a value and return the samples that it labels. A given forest decides instead of the rule."""
        self.values.append(share)
        self._count += 1
        if self._count % (HISTORY // 2) == 0:
            values = list(self.values)
            self._falls.append(_largest_fall(values) if max(values) < EXHAUSTED else 0.0)
            self._fall = max(self._falls)
        labelled = self.failed() if share >= EXHAUSTED else self._label(0.0, self._count - LEAD)
        if self._count % STRIDE == 0:
            self._evaluate(at, forest)
        return labelled

    def failed(self) -> list[Sample]:
        """The signal has reached its limit, so every pending trend preceded a failure."""
        return self._label(1.0, self._count)

    def _label(self, label: float, until: int) -> list[Sample]:
        samples = []
        while self._unlabelled and self._unlabelled[0][0] <= until:
            _, at, trend = self._unlabelled.popleft()
            samples.append(Sample(at, tuple(trend), label, (float(trend.remaining <= LEAD), float(trend.linear_remaining <= LEAD))))
        return samples

    def _evaluate(self, at: float, forest: Forest | None) -> None:
        values = list(self.values)
        remaining, window = NEVER, len(values)
        if min(values[-STRIDE:]) >= EXHAUSTED:
            remaining = 0.0
        elif (trend := fit(values, self._fall)) is not None and (soonest := min(trend.remaining, trend.linear_remaining)) < 4 * LEAD:
            self._unlabelled.append((self._count, at, trend))
            remaining, window = trend.remaining, int(trend.window)
            if forest is not None:
                remaining = min(soonest, LEAD) if forest.predict(trend) > 0 else NEVER
        if remaining <= (LEAD if self.remaining is None else 2 * LEAD):
            self._for, self._against = self._for + 1, 0
            if self._for >= CONFIRMATIONS or self.remaining is not None:
                self.remaining, self.window = remaining, window
                self._alarm_level = min(values[-BLOCKS[0] :])
        else:
            self._for, self._against = 0, self._against + 1
            paused = values[-1] >= self._alarm_level  # a leak that pauses should not raise a second alarm
            if self._against >= CLEARANCES * (3 if paused else 1):
                self.remaining = None
