"""Flow-control windows, in segments, that bound the data which connections buffer."""

from typing import Final

SEGMENT_BYTES: Final = 4096
WINDOW_MAX: Final = 256
WINDOW_MIN: Final = 4
WINDOW_START: Final = 8
BUDGET_SEGMENTS: Final = 4096
LONG_PAUSE_S: Final = 0.1
"""Even a fast reader pauses briefly when a burst arrives."""
THROTTLE_SHARE: Final = 0.75
"""Windows are at their minimum once unread data takes this share of its limit. The rest is for data in flight and further readers."""
ROOM_PER_WINDOW: Final = 32
"""Below that, one window may take this fraction (1/N) of the remaining room."""


def window_ceiling(unread: int, unread_max: int) -> int:
    """Return the largest window that a gateway with this many unread segments may grant.

    Slowing all readers is better than resetting some.
    """
    room = int(unread_max * THROTTLE_SHARE) - unread
    return max(WINDOW_MIN, min(room // ROOM_PER_WINDOW, WINDOW_MAX))


class BufferBudget:
    """Counts the segments that a group of connections holds."""

    def __init__(self) -> None:
        self.segments = 0
        self.window_ceiling = WINDOW_MAX
        """Limits the receive windows once the budget is spent."""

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
        budget = self._budget
        return min(self._earned, budget.window_ceiling) if budget.is_spent else WINDOW_MAX

    def on_read(self) -> None:
        if self._earned < WINDOW_MAX:
            self._earned += 1

    def on_resume(self, paused_s: float) -> None:
        if paused_s > LONG_PAUSE_S:
            self._earned = max(self._earned // 2, WINDOW_MIN)
