"""Recommends a consensus mode from measurements, using rules with hysteresis. No I/O.

Only the leader's recommendation takes effect, as an `Epoch` entry in the log. Wrong measurements or recommendations cost speed, never
safety.
"""

from typing import Final

from msgspec import Struct

from agent.core.modes.epoch import BYZANTINE, BYZANTINE_VOTERS, FAST, NAMES, ORDERED, Tuning


class GroupStats(Struct, frozen=True):
    """Of the last window. `conflicts`: share of commands that touched what another under way touched. `rtt_s`: median round trip between
    voters. `loss`: share of messages lost. `wrong`: messages that no correct member and no network makes (`Suspicions.wrong`).
    `cross_region`: share of commands that came from another region than the leader's. `commands_s`: rate."""

    voters: int
    commands_s: float = 0.0
    conflicts: float = 0.0
    rtt_s: float = 0.0
    loss: float = 0.0
    wrong: int = 0
    regions: int = 1
    cross_region: float = 0.0


class Rules(Struct, frozen=True):
    """Thresholds to enter and, lower or higher, to leave, so that a figure between them changes nothing."""

    fast_conflicts: float = 0.02
    fast_conflicts_leave: float = 0.10
    fast_rtt_s: float = 0.005
    """Below it a round trip saved is less than a disk's write."""
    fast_rtt_leave_s: float = 0.003
    fast_loss: float = 0.01
    fast_loss_leave: float = 0.05
    """Fast Raft and CURP gain at low loss only."""
    byzantine_wrong: int = 3
    """So many wrong messages in a window are no broken packet."""
    byzantine_calm_windows: int = 360
    """A Byzantine epoch is left after so many windows without one; an operator leaves it sooner."""
    hierarchical_rtt_s: float = 0.03
    hierarchical_local: float = 0.7
    """Share of commands that stay in their region."""
    hierarchical_local_leave: float = 0.4
    agree_windows: int = 3
    """A wish must come up so many windows in a row,"""
    rest_windows: int = 30
    """and an epoch lasts at least so many, but for suspicion, which does not wait."""


class ModeRecommendation(Struct, frozen=True):
    mode: int
    hierarchical: bool = False
    why: str = ""
    tuning: Tuning = Tuning()


class Controller:
    """One group's. `look` once a window; returns a wish when the mode should change, else None."""

    def __init__(self, rules: Rules = Rules()) -> None:  # noqa: B008 - frozen
        self.rules = rules
        self.pinned = False
        """An operator has chosen (through the log, `EpochState.pinned`): nothing is wished for."""
        self._since = 0
        self._calm = 0
        self._recommendation: tuple[int, bool] | None = None
        self._agreed = 0

    def entered(self, *, pinned: bool) -> None:
        """An epoch has begun."""
        self.pinned = pinned
        self._since = self._calm = self._agreed = 0
        self._recommendation = None

    def look(self, mode: int, hierarchical: bool, stats: GroupStats) -> ModeRecommendation | None:
        self._since += 1
        self._calm = 0 if stats.wrong else self._calm + 1
        if self.pinned:
            return None
        recommendation = self._wanted(mode, hierarchical, stats)
        if (recommendation.mode, recommendation.hierarchical) == (mode, hierarchical):
            self._recommendation, self._agreed = None, 0
            return None
        if recommendation.mode == BYZANTINE:
            return recommendation
        key = (recommendation.mode, recommendation.hierarchical)
        self._agreed = self._agreed + 1 if key == self._recommendation else 1
        self._recommendation = key
        if self._agreed < self.rules.agree_windows or self._since < self.rules.rest_windows:
            return None
        return recommendation

    def _wanted(self, mode: int, hierarchical: bool, stats: GroupStats) -> ModeRecommendation:
        rules = self.rules
        if stats.wrong >= rules.byzantine_wrong and mode != BYZANTINE:
            if stats.voters >= BYZANTINE_VOTERS:
                return ModeRecommendation(BYZANTINE, hierarchical, f"{stats.wrong} wrong messages")
        if mode == BYZANTINE and self._calm < rules.byzantine_calm_windows:
            return ModeRecommendation(BYZANTINE, hierarchical)
        layered = self._layered(hierarchical, stats)
        fast = self._fast(mode == FAST, stats)
        chosen = FAST if fast else ORDERED
        why = f"conflicts {stats.conflicts:.1%}, round trip {stats.rtt_s * 1000:.1f} ms, loss {stats.loss:.1%}"
        return ModeRecommendation(chosen, layered, f"{NAMES[chosen]}{' by region' if layered else ''}: {why}")

    def _fast(self, is_fast: bool, stats: GroupStats) -> bool:
        rules = self.rules
        if is_fast:
            return (
                stats.conflicts <= rules.fast_conflicts_leave
                and stats.rtt_s >= rules.fast_rtt_leave_s
                and stats.loss <= rules.fast_loss_leave
            )
        return stats.conflicts <= rules.fast_conflicts and stats.rtt_s >= rules.fast_rtt_s and stats.loss <= rules.fast_loss

    def _layered(self, is_layered: bool, stats: GroupStats) -> bool:
        rules = self.rules
        local = 1.0 - stats.cross_region
        if stats.regions < 2:
            return False
        if is_layered:
            return local >= rules.hierarchical_local_leave
        return local >= rules.hierarchical_local and stats.rtt_s >= rules.hierarchical_rtt_s


WINDOW_S: Final = 10.0
"""What the rules' counts are meant for: an epoch lasts five minutes at least, a Byzantine one an hour."""
