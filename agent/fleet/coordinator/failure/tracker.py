"""Records how one signal has behaved, which tells the coordinator whether a prediction deserves action."""

from statistics import fmean
from typing import Final

from agent.fleet.coordinator.anomaly.observations import Failure, Prediction, SignalHistory
from agent.fleet.coordinator.failure.trend import EXHAUSTED, WARM_UP, Predictor

FLAT: Final = 0.01
"""A signal has settled if it rises by less than this share of its limit from the first to the last third of `WARM_UP` samples."""


def is_memory(signal: str) -> bool:
    return signal.partition(":")[0] == "memory"


def has_failed(prediction: Prediction) -> bool:
    """Memory can stay at its limit without harm, so only a kill shows that it ran out."""
    return not is_memory(prediction.signal) and prediction.value >= EXHAUSTED * prediction.limit


class Tracker:
    """Unlike the signal's predictor, it outlives restarts of the application."""

    def __init__(self) -> None:
        self._settled: float | None = None
        self._peak = 0.0
        self._is_growing = True
        self._awaits_failure = False
        self._is_failing = False
        self._failure: Failure | None = None
        self._false_alarm_at = 0.0

    def observe(self, at: float, predictor: Predictor, prediction: Prediction | None) -> None:
        """Call after each sample, with the prediction that holds now."""
        self._follow_level(list(predictor.values)[-WARM_UP:])
        if prediction is None:
            if self._awaits_failure:
                self._false_alarm_at = at
            self._awaits_failure = self._is_failing = False
        elif not self._is_failing:
            self._awaits_failure = True
            if has_failed(prediction):
                self._fail(at, prediction.limit)

    def _follow_level(self, window: list[float]) -> None:
        self._peak = round(max(window), 2)
        if len(window) < WARM_UP:
            return
        third = WARM_UP // 3
        if fmean(window[-third:]) - fmean(window[:third]) >= FLAT:
            self._is_growing = True
        elif self._is_growing:  # only once per plateau, or a slow leak would carry its level up to the limit
            self._settled, self._is_growing = self._peak, False

    def _fail(self, at: float, limit: float) -> None:
        self._failure = Failure(at, limit)
        self._awaits_failure, self._is_failing = False, True

    def restart(self, at: float, limit: float, was_exhausted: bool) -> None:
        """Start over with a new process. The old one failed if its signal was exhausted as predicted."""
        if was_exhausted and self._awaits_failure:
            self._fail(at, limit)
        self._settled, self._is_growing = None, True
        self._awaits_failure = self._is_failing = False

    def history(self, includes_cache: bool) -> SignalHistory:
        return SignalHistory(
            peak=self._peak,
            settled=self._settled,
            includes_cache=includes_cache,
            failure=self._failure,
            false_alarm_at=self._false_alarm_at,
        )
