"""Uses a trained model to recommend the mode and election timeout with the lowest command latency.

A forest predicts log latency for each choice (`tests.simulators.tune` trains it on simulations). Advice goes through the log within the
bounds of `epoch`, so a bad model costs only speed. It never selects the Byzantine mode.
"""

from math import exp, log
from typing import Final

import msgspec

from agent.consensus.modes.core.controller import GroupStats
from agent.consensus.modes.core.epoch import FAST, ORDERED, Tuning
from agent.core.models.forest import Forest, parse_forest

FEATURES: Final = ("log_rtt", "loss", "conflicts", "fast", "log_timeout")
TIMEOUTS_MS: Final = (150, 300, 600, 1200)
"""Candidate election timeouts."""
RTT_S_MIN: Final = 0.0002
GAIN: Final = 0.1
"""Minimum predicted fractional latency reduction that justifies an election and a snapshot."""
AGREE_WINDOWS: Final = 3
REST_WINDOWS: Final = 30


class Advice(msgspec.Struct, frozen=True):
    """A recommendation. `gain` is the predicted fractional reduction in command latency."""

    mode: int
    tuning: Tuning
    gain: float


def parse(data: bytes) -> Forest:
    """Raises ModelError."""
    return parse_forest(data, FEATURES)


def row(rtt_s: float, loss: float, conflicts: float, mode: int, election_ms: int) -> tuple[float, ...]:
    return (log(max(rtt_s, RTT_S_MIN)), loss, conflicts, float(mode == FAST), log(election_ms))


def choose(forest: Forest, stats: GroupStats, modes: tuple[int, ...]) -> tuple[int, int, float]:
    """Return the best (mode, election timeout in ms, predicted log latency)."""
    return min(
        (
            (mode, timeout_ms, forest.predict(row(stats.rtt_s, stats.loss, stats.conflicts, mode, timeout_ms)))
            for mode in modes
            for timeout_ms in TIMEOUTS_MS
        ),
        key=lambda choice: choice[2],
    )


class Adviser:
    """Runs on the leader, which calls `evaluate` once per window. `election_ms` is the configured timeout."""

    def __init__(self, forest: Forest, election_ms: int) -> None:
        self.forest = forest
        self.advice: Advice | None = None
        """The last window's advice, shown to operators whether or not it was followed."""
        self._election_ms = election_ms
        self._windows_elapsed = 0
        self._agreed = 0
        self._previous_choice: tuple[int, int] | None = None

    def entered(self) -> None:
        """Reset after an epoch starts or this member becomes leader."""
        self._windows_elapsed = self._agreed = 0
        self._previous_choice = self.advice = None

    def evaluate(self, mode: int, tuning: Tuning, stats: GroupStats, *, may_switch: bool) -> Advice | None:
        """Return the advice to apply now, or None for no change. Without `may_switch`, only the timeout is tuned."""
        self._windows_elapsed += 1
        if mode not in (ORDERED, FAST) or not stats.rtt_s:
            return None
        best = choose(self.forest, stats, (ORDERED, FAST) if may_switch else (mode,))
        current_ms = tuning.election_ms or self._election_ms
        current = self.forest.predict(row(stats.rtt_s, stats.loss, stats.conflicts, mode, current_ms))
        gain = 1.0 - exp(min(best[2] - current, 0.0))
        self.advice = Advice(best[0], Tuning(tuning.batch_bytes, best[1]).bounded(), round(gain, 4))
        if gain < GAIN:
            self._previous_choice, self._agreed = None, 0
            return None
        self._agreed = self._agreed + 1 if self._previous_choice == best[:2] else 1
        self._previous_choice = best[:2]
        return self.advice if self._agreed >= AGREE_WINDOWS and self._windows_elapsed >= REST_WINDOWS else None
