"""Recommends the Byzantine mode while members misbehave, and otherwise the fast mode. No I/O.

A fast epoch also offers the ordered path, and `path_choice` picks one for each command.
Only the leader's recommendation takes effect, as an `Epoch` entry in the log. Wrong measurements or recommendations cost speed, never
safety.
"""

from typing import Final

from msgspec import Struct

from agent.consensus.modes.core.epoch import BYZANTINE, BYZANTINE_VOTERS, FAST, ORDERED


class GroupStats(Struct, frozen=True):
    """Measurements from the last window.

    - `commands_s`: commands per second.
    - `conflicts`: fraction of commands that conflicted with one in flight.
    - `rtt_s`: median round-trip time between voters.
    - `loss`: fraction of messages lost.
    - `wrong`: messages that neither a correct member nor the network could have caused (`Suspicions.wrong`).
    """

    voters: int
    commands_s: float = 0.0
    conflicts: float = 0.0
    rtt_s: float = 0.0
    loss: float = 0.0
    wrong: int = 0


class Rules(Struct, frozen=True):
    byzantine_wrong: int = 3
    """Invalid messages per window that rule out accidental corruption."""
    byzantine_calm_windows: int = 360
    """Windows without invalid messages before leaving Byzantine mode. An operator can leave it sooner."""
    rest_windows: int = 30
    """Minimum length of an epoch in windows. Switching to Byzantine mode does not wait for it."""


class ModeRecommendation(Struct, frozen=True):
    mode: int
    why: str


class Controller:
    """One group's mode controller. Call `evaluate` once per window; it returns a recommendation if the mode should change."""

    def __init__(self, rules: Rules = Rules()) -> None:  # noqa: B008 - frozen
        self.rules = rules
        self.pinned = False
        """Whether an operator pinned the mode (`EpochState.pinned`), which disables recommendations."""
        self._windows_elapsed = 0
        self._calm_windows = 0

    def entered(self, *, pinned: bool) -> None:
        """Reset at the start of an epoch."""
        self.pinned = pinned
        self._windows_elapsed = self._calm_windows = 0

    def evaluate(self, mode: int, stats: GroupStats) -> ModeRecommendation | None:
        rules = self.rules
        self._windows_elapsed += 1
        self._calm_windows = 0 if stats.wrong else self._calm_windows + 1
        if self.pinned:
            return None
        if mode == BYZANTINE:
            is_calm = self._calm_windows >= rules.byzantine_calm_windows
            return ModeRecommendation(FAST, "no wrong messages") if is_calm else None
        if stats.wrong >= rules.byzantine_wrong and stats.voters >= BYZANTINE_VOTERS:
            return ModeRecommendation(BYZANTINE, f"{stats.wrong} wrong messages")
        if mode == ORDERED and self._windows_elapsed >= rules.rest_windows:
            return ModeRecommendation(FAST, "consensus.mode")
        return None


WINDOW_S: Final = 10.0
"""The window that `Rules` assumes. An epoch then lasts at least five minutes, and a Byzantine one an hour."""
