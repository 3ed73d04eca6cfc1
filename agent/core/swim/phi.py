"""The phi-accrual failure detector (Hayashibara, Defago, Yared, Katayama 2004), on the history of acks.

SWIM contacts each peer too rarely for per-peer heartbeat histories, so this pools ack delays across peers. phi(t) = -log10 P(delay >
t), assuming normally distributed delays: phi 1 is wrong once in ten, phi 8 once in a hundred million.
"""

from math import erfc, log10, sqrt
from typing import Final

WINDOW: Final = 128
DEVIATION_MIN_S: Final = 0.005
"""Floor on the deviation, so that uniform ack delays do not turn a millisecond of jitter into a failure."""
SAMPLES_MIN: Final = 16
PHI_MAX: Final = 300.0


class PhiDetector:
    __slots__ = ("_at", "_delays", "_squares", "_sum", "_threshold")

    def __init__(self, threshold: float) -> None:
        self._threshold = threshold
        self._delays: list[float] = []
        self._at = 0
        self._sum = 0.0
        self._squares = 0.0

    def note(self, delay_s: float) -> None:
        """Record the delay between a ping and its ack."""
        delays = self._delays
        if len(delays) < WINDOW:
            delays.append(delay_s)
        else:
            old = delays[self._at]
            delays[self._at] = delay_s
            self._at = (self._at + 1) % WINDOW
            self._sum -= old
            self._squares -= old * old
        self._sum += delay_s
        self._squares += delay_s * delay_s

    def mean_and_deviation(self) -> tuple[float, float]:
        """Return the window's mean and standard deviation in seconds."""
        count = len(self._delays)
        mean = self._sum / count
        return mean, max(DEVIATION_MIN_S, sqrt(max(0.0, self._squares / count - mean * mean)))

    def phi(self, elapsed_s: float) -> float:
        """Return the suspicion level after `elapsed_s` without an ack, or 0 with too few samples."""
        if len(self._delays) < SAMPLES_MIN:
            return 0.0
        mean, deviation = self.mean_and_deviation()
        later = 0.5 * erfc((elapsed_s - mean) / (deviation * sqrt(2.0)))
        return min(PHI_MAX, -log10(later)) if later > 0 else PHI_MAX

    def timeout_s(self, default_s: float) -> float:
        """Return the delay at which phi reaches the threshold, capped at `default_s`. With too few samples, return `default_s`."""
        if len(self._delays) < SAMPLES_MIN:
            return default_s
        mean, deviation = self.mean_and_deviation()
        low, high = 0.0, 40.0
        for _ in range(24):
            middle = (low + high) / 2
            tail = 0.5 * erfc(middle / sqrt(2.0))
            if tail > 0 and -log10(tail) < self._threshold:
                low = middle
            else:
                high = middle
        return min(default_s, mean + high * deviation)
