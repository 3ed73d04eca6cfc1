"""Limits the scaling rate with stabilization windows and policies, like an HPA's `behavior`."""

from collections import deque
from math import ceil
from typing import Final

from agent.fleet.coordinator.scaling.core.policy import Behavior, Rules

KEPT_MAX: Final = 4_096
"""History length for recommendations and changes: over an hour at one per second."""
SINGLE_REMOVAL_S: Final = 600.0


class Stabilizer:
    """One service's scaling history. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._recommended: deque[tuple[float, int]] = deque(maxlen=KEPT_MAX)
        self._changes: deque[tuple[float, int]] = deque(maxlen=KEPT_MAX)
        """(time, signed change in replicas)."""
        self._reversing_since: float | None = None
        self._surplus_since: float | None = None

    def steady(self, now: float, current: int, wanted: int, behavior: Behavior) -> int:
        """Record a recommendation and return the count after the stabilization windows."""
        up_since, down_since = (now - rules.stabilization_window for rules in (behavior.scale_up, behavior.scale_down))
        while self._recommended and self._recommended[0][0] < min(up_since, down_since):
            self._recommended.popleft()
        lowest = min((count for at, count in self._recommended if at >= up_since), default=wanted)
        highest = max((count for at, count in self._recommended if at >= down_since), default=wanted)
        self._recommended.append((now, wanted))
        if current < min(lowest, wanted):
            return min(lowest, wanted)
        return min(current, max(highest, wanted))

    def holds_reversal(self, now: float, current: int, recommended: int, size: float, behavior: Behavior) -> bool:
        """Whether a change against the previous one is still too small and too recent to act on. Call it for every recommendation.

        size: the change in replicas.
        """
        if not self._changes or (recommended - current) * self._changes[-1][1] >= 0:
            self._reversing_since = None
            return False
        if self._reversing_since is None:
            self._reversing_since = now
        rules = behavior.scale_up if recommended > current else behavior.scale_down
        return abs(size) < rules.reversal_tolerance * current and now - self._reversing_since < rules.reversal_window

    def holds_single_removal(self, now: float, current: int, recommended: int, rules: Rules) -> bool:
        """Whether a surplus of one replica is too recent to act on: noise alone crosses a rounding boundary.

        Call it for every recommendation.
        """
        if recommended >= current:
            self._surplus_since = None
            return False
        if self._surplus_since is None:
            self._surplus_since = now
        return now - self._surplus_since < min(rules.reversal_window, SINGLE_REMOVAL_S)

    def remember(self, now: float, wanted: int) -> None:
        """Seed the windows with a previous leader's recommendation."""
        self._recommended.append((now, wanted))

    def limited(self, now: float, current: int, wanted: int, behavior: Behavior) -> int:
        """Return the count that the rate limit policies allow now."""
        if wanted > current:
            return min(wanted, max(current, self._bound(now, current, behavior.scale_up, up=True)))
        if wanted < current:
            return max(wanted, min(current, self._bound(now, current, behavior.scale_down, up=False)))
        return wanted

    def changed(self, now: float, by: int) -> None:
        """Record a change in the replica count. Call for every change, including external ones."""
        if by:
            self._changes.append((now, by))
            self._reversing_since = None

    def _bound(self, now: float, current: int, rules: Rules, *, up: bool) -> int:
        if rules.select_policy == "Disabled":
            return current
        bounds = []
        for step in rules.policies:
            before = current - sum(by for at, by in self._changes if at > now - step.period)
            if step.type == "Pods":
                bounds.append(before + (step.value if up else -step.value))
            elif up:
                bounds.append(ceil(before * (100 + step.value) / 100))
            else:
                bounds.append(int(before * (100 - step.value) / 100))
        if not bounds:
            return 2**31 if up else 0
        return max(bounds) if (rules.select_policy == "Max") == up else min(bounds)
