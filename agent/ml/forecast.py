"""Replays a trace through the learned forecast, with the coordinator's training, shadowing, takeover and fallback."""

from msgspec import Struct

from agent.core.models.lifecycle import Lifecycle
from agent.core.models.spec import Model, TrainingJob
from agent.fleet.coordinator.scaling.core.forecast import Seasonal
from agent.fleet.coordinator.scaling.core.learned_forecast import LearnedForecast, forecast_model
from agent.ml.trainer import train

REVIEW_MINUTES = 10


def advance(lifecycle: Lifecycle, now: float) -> None:
    """Review the versions and train a new one if it is due, as the coordinator does. `now` is on the samples' clock."""
    lifecycle.review()
    if lifecycle.wants_training():
        forest = train(TrainingJob(lifecycle.spec, list(lifecycle.samples)))
        lifecycle.propose(Model(lifecycle.version + 1, now, len(lifecycle.samples), lifecycle.spec.features, forest))


class OfflineForecast(LearnedForecast):
    """Trains itself, starting shortly before the minute `scored_from` to save time."""

    def __init__(self, horizon: int, quantile: float, scored_from: int) -> None:
        super().__init__(Seasonal(horizon, (quantile,)), Lifecycle(forecast_model("trace", horizon, quantile)))
        self._train_from = scored_from - self.lifecycle.spec.samples_min

    def learn(self, minute: int, value: float) -> None:
        super().learn(minute, value)
        if minute % REVIEW_MINUTES == 0 and minute >= self._train_from:
            advance(self.lifecycle, 60.0 * (minute + 1))


class Backtest(Struct, frozen=True):
    """Errors are twice the pinball loss over the total load, which is WAPE at the median."""

    ahead: int
    quantile: float
    learned: float
    regression: float
    coverage: float
    active: float
    """The share of forecasts that the trees made."""


def backtest(loads: list[float], start: int, judged: range, horizon: int, quantile: float) -> Backtest:
    """`loads` has one value per minute from minute `start`. Raises ValueError if nothing in `judged` can be scored."""
    forecast = OfflineForecast(horizon, quantile, start + judged.start)
    lifecycle, rule, spec = forecast.lifecycle, forecast.rule, forecast.lifecycle.spec
    rows: list[tuple[float, ...]] = []
    for index in range(max(judged.start - spec.samples_max, 0), judged.stop - horizon):
        forecast.learn(start + index, loads[index])
        learned, baseline = forecast.ahead(quantile), rule.expected() if quantile == 0.5 else rule.ahead(quantile)
        if index + horizon in judged and learned is not None and baseline is not None:
            load = loads[index + horizon]
            rows.append((load, spec.loss(learned, load), spec.loss(baseline, load), load <= learned, lifecycle.forest is not None))
    if not any(row[0] for row in rows):
        raise ValueError("nothing to score: the days have no traffic, or too little history")
    total, loss, baseline_loss, covered, active = map(sum, zip(*rows, strict=True))
    return Backtest(horizon, quantile, 2 * loss / total, 2 * baseline_loss / total, covered / len(rows), active / len(rows))
