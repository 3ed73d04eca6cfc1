"""Flow-control windows, in segments, that bound the data which connections buffer."""

from typing import Final

SEGMENT_BYTES: Final = 4096
WINDOW_MAX: Final = 256
WINDOW_MIN: Final = 4
WINDOW_START: Final = 8
BUDGET_SEGMENTS: Final = 4096
LONG_PAUSE_S: Final = 0.1
"""Even a fast reader pauses briefly when a burst arrives."""


class BufferBudget:
    """Counts the segments that a group of connections holds."""

    def __init__(self) -> None:
        self.segments = 0

    @property
    def is_spent(self) -> bool:
        return self.segments >= BUDGET_SEGMENTS

    def send_window(self) -> int:
        """Unacknowledged data is on its way, so a spent budget means that the link is full or cut, and a small window costs nothing."""
        return WINDOW_MIN if self.is_spent else WINDOW_MAX


class ReceiveWindow:
    """One connection's limit on data that its reader has yet to take.

    Such data piles up only behind readers that pause, while the link may be idle. So once they have spent the budget, each connection
    earns its window by reading: it doubles every round trip, as in TCP's slow start, and halves after each long pause.
    """

    __slots__ = ("_budget", "_earned")

    def __init__(self, budget: BufferBudget) -> None:
        self._budget = budget
        self._earned = WINDOW_START

    def size(self) -> int:
        return self._earned if self._budget.is_spent else WINDOW_MAX

    def on_read(self) -> None:
        if self._earned < WINDOW_MAX:
            self._earned += 1

    def on_resume(self, paused_s: float) -> None:
        if paused_s > LONG_PAUSE_S:
            self._earned = max(self._earned // 2, WINDOW_MIN)
