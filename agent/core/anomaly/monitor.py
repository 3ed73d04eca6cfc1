"""Turns detector output for one live metric into symptoms that are worth an operator's attention."""

from collections import deque
from statistics import median
from typing import Final

from msgspec import Struct

from agent.core.anomaly.detector import WARM_UP, Anomaly, Detector

CONFIRMATIONS: Final = 3
CLEARANCES: Final = 6
OUTAGE: Final = 0.25
"""An error ratio above this is suspect even if it has been seen before, as it often has during start-up."""
NEW_NORMAL: Final = 360
"""A change in traffic or latency that lasts this many points becomes the new baseline. Errors never do."""


class Symptom(Struct):
    service: str
    metric: str
    started_at: float
    value: float
    typical: float
    ended_at: float | None = None


def _material(metric: str, value: float, typical: float) -> bool:
    if metric == "latency":
        return value > 1.5 * typical + 0.01
    if metric == "errors":
        return value > 2 * typical + 0.02
    return value > 2 * typical + 5 or value < typical / 2 - 5


class Monitor:
    """Suspect points are not learned, so a fault that returns is detected again."""

    def __init__(self, service: str, metric: str) -> None:
        self._service = service
        self._metric = metric
        self._detector = Detector()
        self.recent: deque[tuple[float, float]] = deque(maxlen=120)
        self.symptom: Symptom | None = None
        self._onset: Anomaly | None = None
        self._usual: deque[float] = deque(maxlen=60)
        self._bad = self._good = 0
        self.seen_at = 0.0

    def resume(self, at: float, symptom: Symptom) -> None:
        """Track a symptom that another monitor confirmed."""
        self.symptom, self.seen_at, self._bad = symptom, at, CONFIRMATIONS
        self._onset = Anomaly(symptom.started_at, symptom.value, symptom.typical, 1.0, "value")

    def observe(self, at: float, value: float) -> Symptom | None:
        """Returns a symptom once, when it is confirmed."""
        self.recent.append((at, value))
        self.seen_at = at
        if self._onset is None and (anomaly := self._detector.check(at, value)) is not None:
            self._onset = anomaly._replace(typical=median(self._usual))
        if self._onset is None and self._metric == "errors" and value > OUTAGE and len(self._usual) >= WARM_UP:
            self._onset = Anomaly(at, value, median(self._usual), 1.0, "value")
        onset = self._onset
        if onset is None or not _material(self._metric, value, onset.typical):
            self._detector.learn(at, value)
            self._usual.append(value)
            self._good += 1
            if self.symptom is None or self._good >= CLEARANCES:
                self.close(at)
            return None
        self._bad, self._good = self._bad + 1, 0
        if self._bad == CONFIRMATIONS:
            self.symptom = Symptom(self._service, self._metric, onset.time, value, onset.typical)
            return self.symptom
        if self._bad >= NEW_NORMAL and self._metric != "errors":
            for point in self.recent:
                self._detector.learn(*point)
                self._usual.append(point[1])
            self.close(at)
        return None

    def close(self, at: float) -> None:
        if self.symptom is not None:
            self.symptom.ended_at = at
        self.symptom, self._onset, self._bad = None, None, 0
