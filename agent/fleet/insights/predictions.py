"""Runs one failure predictor per signal, and exchanges samples and models with the coordinator if there is one."""

from typing import TYPE_CHECKING, Final

from agent.core.models.spec import Sample
from agent.fleet.coordinator.anomaly.observations import Prediction, SignalHistory
from agent.fleet.coordinator.failure.tracker import Tracker
from agent.fleet.coordinator.failure.trend import Predictor
from agent.fleet.insights.sampler import Reading
from agent.fleet.insights.status import Signal

if TYPE_CHECKING:
    from agent.fleet.control.models import ModelClient

SIGNALS_MAX: Final = 64
GAP_MAX: Final = 6
"""A signal that is missing from more samples in a row loses its history."""
CRASH_LEVEL: Final = 0.95
"""A restart with a signal above this share of its limit counts as that signal's failure."""


class Predictions:
    def __init__(self, interval_s: float) -> None:
        self.client: ModelClient | None = None
        self.signals: dict[str, Signal] = {}
        self.histories: dict[str, SignalHistory] = {}
        self._interval_s = interval_s
        self._trackers: dict[str, Tracker] = {}
        self._predictors: dict[str, Predictor] = {}
        self._missed: dict[str, int] = {}

    def observe(self, at: float, reading: Reading) -> tuple[Prediction, ...]:
        self._missed = {name: self._missed.get(name, 0) + 1 for name in self._predictors if name not in reading.signals}
        for name in [name for name in self._predictors if reading.restarted or self._missed.get(name, 0) > GAP_MAX]:
            predictor = self._predictors.pop(name)
            last_limit = self.signals.pop(name).limit
            has_crashed = predictor.values[-1] >= CRASH_LEVEL
            was_exhausted = has_crashed and reading.restarted and not self.histories[name].includes_cache
            self._trackers[name].restart(at, last_limit, was_exhausted=was_exhausted)
            if has_crashed:
                self._upload(predictor.failed())
        model = self.client.model if self.client is not None else None
        for name, signal in reading.signals.items():
            if name in self._predictors or len(self._predictors) < SIGNALS_MAX:
                self.signals[name] = signal
                predictor = self._predictors.setdefault(name, Predictor())
                self._upload(predictor.observe(at, signal.value / signal.limit, model.forest if model else None))
        found = []
        for name, predictor in self._predictors.items():
            if predictor.remaining is not None:
                signal, minutes = self.signals[name], predictor.window * self._interval_s / 60
                limit = (
                    f"{signal.limit / 2**20:,.0f} MiB"
                    if name.startswith(("memory", "disk")) and signal.limit > 2**20
                    else f"{signal.limit:g}"
                )
                change = f"{predictor.values[-predictor.window]:.0%} to {predictor.values[-1]:.0%}"
                evidence = f"{name} went from {change} of its limit ({limit}) in {minutes:.2g} min"
                if predictor.remaining == 0:
                    evidence = f"{name} is at {predictor.values[-1]:.0%} of its limit ({limit})"
                source = f"model {model.version}" if model else "rule"
                found.append(
                    Prediction(name, round(predictor.remaining * self._interval_s, 1), signal.value, signal.limit, evidence, source)
                )
        self._track(at, reading, {prediction.signal: prediction for prediction in found})
        return tuple(found)

    def _track(self, at: float, reading: Reading, predictions: dict[str, Prediction]) -> None:
        histories = {name: history for name, history in self.histories.items() if name in self._predictors}
        for name in self._predictors.keys() & reading.signals.keys():
            tracker = self._trackers.setdefault(name, Tracker())
            tracker.observe(at, self._predictors[name], predictions.get(name))
            histories[name] = tracker.history(includes_cache=name in reading.with_cache)
        self.histories = histories
        if len(self._trackers) > 2 * SIGNALS_MAX:  # a signal can be absent during a restart, so its tracker is not dropped at once
            self._trackers = {name: self._trackers[name] for name in histories}

    def _upload(self, samples: list[Sample]) -> None:
        if self.client is not None:
            for sample in samples:
                self.client.record(sample.features, sample.label, sample.rules, sample.at)
