"""A quantile forecast from boosted trees. The regression answers until the trees beat it, and again when they stop doing so."""

from collections import deque
from functools import lru_cache
from math import exp, log
from typing import Final, NamedTuple

from agent.core.models.lifecycle import Lifecycle
from agent.core.models.spec import ModelSpec, Sample
from agent.fleet.coordinator.scaling.core.forecast import CHANGE_MAX, DAY, OFFSET, SMOOTH, Seasonal
from agent.fleet.coordinator.scaling.core.regression import Margin

MODEL_PREFIX: Final = "forecast."
LAGS: Final = range(30, 136, 15)
"""The shape of the last two hours tells how far a recurring surge has progressed."""
FEATURES: Final = (
    *("above_3m", "above_15m", "above_1h", "daily_change", "yesterday_change"),
    *("slope_1m", "slope_3m", "slope_6m", "slope_10m", "earlier_slope_15m", "earlier_slope_30m"),
    *("above_3h", "above_1d", "above_yesterday", "below_peak", "above_trough", "level"),
    *("minute_of_day", "minute_of_hour", "minute_of_half_hour"),
    *(f"slope_{lag}m_ago" for lag in LAGS),
    *("peak_age", "trough_age", "yesterday_step", "slope_above_yesterday"),
)


def forecast_model(service: str, horizon: int, quantile: float) -> ModelSpec:
    """The label is the change in log load. The first feature's name makes a model for another horizon or quantile incompatible."""
    return ModelSpec(
        name=MODEL_PREFIX + service,
        features=(f"regression_{horizon}m_q{quantile:g}", *FEATURES),
        rules=("regression", "last_value"),
        objective="quantile",
        quantile=quantile,
        trees=160,
        leaves=40,  # the stored model stays below the store's limit of 512 KiB
        leaf_samples_min=min(round(30 / (1 - quantile)), 600),  # with fewer above the quantile, a leaf memorizes one-off spikes
        random_splits=True,
        learning_rate=0.1,
        samples_min=2 * DAY,
        trial=DAY // 2,
        margin=0.0,
    )


@lru_cache(maxsize=16_384)
def _shared(thousandths: int) -> float:
    """Samples share their float objects, which more than halves their memory."""
    return thousandths / 1000


class _Pending(NamedTuple):
    minute: int
    level: float
    features: tuple[float, ...]
    regression: float
    last_value: float
    trees: float | None
    margin: float


class LearnedForecast:
    """Wraps a `Seasonal` forecast, and supplies `lifecycle` with samples. The owner trains and reviews the lifecycle."""

    def __init__(self, rule: Seasonal, lifecycle: Lifecycle) -> None:
        self.rule = rule
        self.lifecycle = lifecycle
        self._quantile = lifecycle.spec.quantile
        self._pending: deque[_Pending] = deque()
        self._last_value = Margin(self._quantile)
        self._margin = Margin(self._quantile, start=0.0)
        """Corrects the trees' coverage, which is lower on new data than in training."""

    def learn(self, minute: int, value: float) -> None:
        series = self.rule.series
        if minute <= series.last:
            return
        self.rule.learn(minute, value)
        level = series.at(0)
        while self._pending and self._pending[0].minute + self.rule.horizon <= minute:
            old = self._pending.popleft()
            if old.minute + self.rule.horizon == minute:
                self._score(old, level - old.level)
        expected, bound = self.rule.expected(), self._by_rule(self._quantile)
        if expected is None or bound is None:
            return
        features = tuple(_shared(round(1000 * one)) for one in (log(expected + OFFSET) - level, *self._features()))
        forest = self.lifecycle.forest
        trees = forest.predict(features) if forest is not None else None
        margins = (0.0, 0.0) if self._quantile == 0.5 else (self._last_value.value, self._margin.value)
        self._pending.append(_Pending(minute, level, features, log(bound + OFFSET) - level, margins[0], trees, margins[1]))

    def ahead(self, quantile: float) -> float | None:
        latest = self._pending[-1] if self._pending else None
        if latest is None or latest.trees is None or self.lifecycle.forest is None or quantile != self._quantile:
            return self._by_rule(quantile)
        return max(exp(latest.level + max(-CHANGE_MAX, min(CHANGE_MAX, latest.trees + latest.margin))) - OFFSET, 0.0)

    def _by_rule(self, quantile: float) -> float | None:
        return self.rule.expected() if quantile == 0.5 else self.rule.ahead(quantile)

    def _score(self, old: _Pending, change: float) -> None:
        self.lifecycle.add(Sample(60.0 * (old.minute + 1), old.features, change, (old.regression, old.last_value)))
        self._last_value.learn(change, old.last_value)
        if old.trees is not None:
            self._margin.learn(change - old.trees, old.margin)

    def _features(self) -> tuple[float, ...]:
        series, row = self.rule.series, self.rule.inputs()
        mean, now, recent = series.mean, series.mean(0, 3), series.latest(120)
        return (
            *row[:3],
            *row[4:],
            *(mean(0, span) - mean(span, span) for span in (1, 3, 6, 10)),
            *(mean(span, span) - mean(2 * span, span) for span in (15, 30)),
            now - mean(0, 180),
            now - mean(0, DAY),
            now - series.season(DAY) if len(series) > DAY + SMOOTH else 0.0,
            now - max(recent),
            now - min(recent),
            series.at(0),
            *(series.last % period for period in (DAY, 60, 30)),
            *(self._change(lag, 15, 15) for lag in LAGS),
            len(recent) - recent.index(max(recent)),
            len(recent) - recent.index(min(recent)),
            self._change(DAY - self.rule.horizon - 1, self.rule.horizon, 3),
            self._change(0, 10, 10) - self._change(DAY, 10, 10),
        )

    def _change(self, back: int, over: int, width: int) -> float:
        """The change of the `width`-minute mean in the `over` minutes until `back` minutes ago, or 0 if the history is shorter."""
        series = self.rule.series
        return series.mean(back, width) - series.mean(back + over, width) if len(series) > back + over else 0.0
