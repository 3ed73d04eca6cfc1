"""Turns detector output for one live metric into symptoms that are worth an operator's attention."""

from collections import deque
from statistics import median, median_low
from typing import Final

from msgspec import Struct

from agent.fleet.coordinator.anomaly.detector import WARM_UP, Anomaly, Detector

CONFIRMATIONS: Final = 3
CLEARANCES: Final = 6
OUTAGE: Final = 0.25
"""An error ratio above this is suspect even if it has been seen before, as it often has during start-up."""
RISE: Final = 2.0
NOISE_MARGIN: Final = 4.0
NEW_NORMAL: Final = 360
"""A change in traffic or latency that lasts this many points becomes the new baseline. Errors never do."""
BLOCK: Final = 30
BLOCKS: Final = 36
"""Three hours at the default interval."""


class Baseline:
    """The usual level of a live metric over the last hours. Unlike the detector's memory, neither a slow rise nor an old spike moves it."""

    def __init__(self) -> None:
        self._block: list[float] = []
        self._blocks: deque[tuple[float, float]] = deque(maxlen=BLOCKS)
        self.level: float | None = None
        """The lower quartile of the blocks' medians."""
        self.noise = 0.0
        """The usual distance from a block's median to its 90th percentile."""

    def add(self, value: float) -> None:
        self._block.append(value)
        if len(self._block) < BLOCK:
            return
        values, self._block = sorted(self._block), []
        self._blocks.append((values[BLOCK // 2], values[BLOCK * 9 // 10] - values[BLOCK // 2]))
        self.level = sorted(middle for middle, _ in self._blocks)[len(self._blocks) // 4]
        self.noise = median_low(noise for _, noise in self._blocks)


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
        self._baseline = Baseline()
        self._elevated: list[float] = []
        """The times of the latest points, if all of them were far above the baseline."""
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
        if (level := self._lasting_rise(at, value)) is not None and self.symptom is None:
            self._onset, self._bad = Anomaly(self._elevated[0], value, level, 1.0, "level"), CONFIRMATIONS - 1
        onset = self._onset
        if onset is None or not _material(self._metric, value, onset.typical) or abs(value - onset.typical) <= 2 * self._baseline.noise:
            self._learn(at, value)
            self._good += 1
            if self.symptom is None or self._good >= CLEARANCES:
                self.close(at)
            return None
        self._bad, self._good = self._bad + 1, 0
        if self._bad == CONFIRMATIONS:
            self.symptom = Symptom(self._service, self._metric, onset.time, value, onset.typical)
            return self.symptom
        if self._bad >= NEW_NORMAL and self._metric != "errors":
            self._baseline = Baseline()
            for point in self.recent:
                self._learn(*point)
            self.close(at)
        return None

    def _learn(self, at: float, value: float) -> None:
        self._detector.learn(at, value)
        self._usual.append(value)
        self._baseline.add(value)

    def _lasting_rise(self, at: float, value: float) -> float | None:
        """The baseline, if latency or errors have stayed far above it and above what is usual at this time of day."""
        level = self._baseline.level
        if level is None or self._metric not in ("latency", "errors"):
            return None
        level = max(level, self._detector.usual_at(at) or 0.0)
        if value <= max(RISE * level, level + NOISE_MARGIN * self._baseline.noise) or not _material(self._metric, value, level):
            self._elevated = []
            return None
        self._elevated = [*self._elevated[1 - CONFIRMATIONS :], at]
        return level if len(self._elevated) == CONFIRMATIONS else None

    def close(self, at: float) -> None:
        if self.symptom is not None:
            self.symptom.ended_at = at
        self.symptom, self._onset, self._bad = None, None, 0
