"""Decides whether an upstream is overloaded.

High latency alone is not evidence: a model may simply take longer, and a burst drains by itself. Overload is high latency together with
either a backlog that keeps growing or clients that mostly give up.
"""

from typing import Final

EVIDENCE_WINDOWS: Final = 4
"""Consecutive measurement windows that must show overload."""
GROWTH: Final = 1.05
"""Growth per window, of both latency and backlog, that counts as a growing queue."""
LOST_SHARE: Final = 0.5
"""Share of a window's requests that must have timed out or been abandoned."""
RECOVERY_S: Final = 5.0
"""Overload ends when no request has met the concurrency limit for this long."""


class OverloadDetector:
    """Consumes one summary per window. `now` is monotonic seconds."""

    def __init__(self) -> None:
        self._until = 0.0
        self._streak = 0
        self._latency_s = 0.0
        self._backlog = 0

    def active(self, now: float) -> bool:
        return now < self._until

    def observe(self, now: float, congested: bool, latency_s: float, backlog: int, lost_share: float) -> None:
        """congested: many requests wait, and even the fastest (`latency_s`) was well above the baseline."""
        growing = latency_s > GROWTH * self._latency_s and backlog > GROWTH * self._backlog
        self._latency_s = latency_s
        self._backlog = backlog
        self._streak = self._streak + 1 if congested and (growing or lost_share >= LOST_SHARE) else 0
        if self._streak >= EVIDENCE_WINDOWS:
            self._until = now + RECOVERY_S

    def prolong(self, now: float) -> None:
        """A request met the limit, so demand still exceeds capacity."""
        if self.active(now):
            self._until = now + RECOVERY_S

    def clear(self) -> None:
        self._until = 0.0
        self._streak = 0
