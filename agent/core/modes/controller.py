"""Recommends a consensus mode from measurements, using rules with hysteresis. No I/O.

Only the leader's recommendation takes effect, as an `Epoch` entry in the log. Wrong measurements or recommendations cost speed, never
safety.
"""

from typing import Final

from msgspec import Struct

from agent.core.modes.epoch import BYZANTINE, BYZANTINE_VOTERS, FAST, NAMES, ORDERED, Tuning


class GroupStats(Struct, frozen=True):
    """Measurements from the last window.

    - `commands_s`: commands per second.
    - `conflicts`: fraction of commands that conflicted with one in flight.
    - `rtt_s`: median round-trip time between voters.
    - `loss`: fraction of messages lost.
    - `wrong`: messages that neither a correct member nor the network could have caused (`Suspicions.wrong`).
    - `cross_region`: fraction of commands from outside the leader's region.
    """

    voters: int
    commands_s: float = 0.0
    conflicts: float = 0.0
    rtt_s: float = 0.0
    loss: float = 0.0
    wrong: int = 0
    regions: int = 1
    cross_region: float = 0.0


class Rules(Struct, frozen=True):
    """Separate thresholds for entering and leaving each mode, which provide hysteresis."""

    fast_conflicts: float = 0.02
    fast_conflicts_leave: float = 0.10
    fast_rtt_s: float = 0.005
    """Below this, the saved round trip is shorter than a disk write."""
    fast_rtt_leave_s: float = 0.003
    fast_loss: float = 0.01
    fast_loss_leave: float = 0.05
    """Fast Raft and CURP help only when loss is low."""
    byzantine_wrong: int = 3
    """Invalid messages per window that rule out accidental corruption."""
    byzantine_calm_windows: int = 360
    """Windows without invalid messages before leaving Byzantine mode. An operator can leave it sooner."""
    hierarchical_rtt_s: float = 0.03
    hierarchical_local: float = 0.7
    """Minimum fraction of commands that stay within their region."""
    hierarchical_local_leave: float = 0.4
    agree_windows: int = 3
    """Consecutive windows that must give the same recommendation."""
    rest_windows: int = 30
    """Minimum length of an epoch in windows. Switching to Byzantine mode does not wait for it."""


class ModeRecommendation(Struct, frozen=True):
    mode: int
    hierarchical: bool = False
    why: str = ""
    tuning: Tuning = Tuning()


class Controller:
    """One group's mode controller. Call `evaluate` once per window; it returns a recommendation if the mode should change."""

    def __init__(self, rules: Rules = Rules()) -> None:  # noqa: B008 - frozen
        self.rules = rules
        self.pinned = False
        """Whether an operator pinned the mode (`EpochState.pinned`), which disables recommendations."""
        self._windows_elapsed = 0
        self._calm_windows = 0
        self._recommendation: tuple[int, bool] | None = None
        self._agreed = 0

    def entered(self, *, pinned: bool) -> None:
        """Reset at the start of an epoch."""
        self.pinned = pinned
        self._windows_elapsed = self._calm_windows = self._agreed = 0
        self._recommendation = None

    def evaluate(self, mode: int, hierarchical: bool, stats: GroupStats) -> ModeRecommendation | None:
        self._windows_elapsed += 1
        self._calm_windows = 0 if stats.wrong else self._calm_windows + 1
        if self.pinned:
            return None
        recommendation = self._recommend(mode, hierarchical, stats)
        if (recommendation.mode, recommendation.hierarchical) == (mode, hierarchical):
            self._recommendation, self._agreed = None, 0
            return None
        if recommendation.mode == BYZANTINE:
            return recommendation
        key = (recommendation.mode, recommendation.hierarchical)
        self._agreed = self._agreed + 1 if key == self._recommendation else 1
        self._recommendation = key
        if self._agreed < self.rules.agree_windows or self._windows_elapsed < self.rules.rest_windows:
            return None
        return recommendation

    def _recommend(self, mode: int, hierarchical: bool, stats: GroupStats) -> ModeRecommendation:
        rules = self.rules
        if stats.wrong >= rules.byzantine_wrong and mode != BYZANTINE:
            if stats.voters >= BYZANTINE_VOTERS:
                return ModeRecommendation(BYZANTINE, hierarchical, f"{stats.wrong} wrong messages")
        if mode == BYZANTINE and self._calm_windows < rules.byzantine_calm_windows:
            return ModeRecommendation(BYZANTINE, hierarchical)
        layered = self._prefers_hierarchy(hierarchical, stats)
        fast = self._prefers_fast(mode == FAST, stats)
        chosen = FAST if fast else ORDERED
        reason = f"conflicts {stats.conflicts:.1%}, round trip {stats.rtt_s * 1000:.1f} ms, loss {stats.loss:.1%}"
        return ModeRecommendation(chosen, layered, f"{NAMES[chosen]}{' by region' if layered else ''}: {reason}")

    def _prefers_fast(self, is_fast: bool, stats: GroupStats) -> bool:
        rules = self.rules
        if is_fast:
            return (
                stats.conflicts <= rules.fast_conflicts_leave
                and stats.rtt_s >= rules.fast_rtt_leave_s
                and stats.loss <= rules.fast_loss_leave
            )
        return stats.conflicts <= rules.fast_conflicts and stats.rtt_s >= rules.fast_rtt_s and stats.loss <= rules.fast_loss

    def _prefers_hierarchy(self, is_layered: bool, stats: GroupStats) -> bool:
        rules = self.rules
        local = 1.0 - stats.cross_region
        if stats.regions < 2:
            return False
        if is_layered:
            return local >= rules.hierarchical_local_leave
        return local >= rules.hierarchical_local and stats.rtt_s >= rules.hierarchical_rtt_s


WINDOW_S: Final = 10.0
"""The window that `Rules` assumes. An epoch then lasts at least five minutes, and a Byzantine one an hour."""
