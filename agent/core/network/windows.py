"""Flow-control windows, in segments, that shrink when many connections buffer data."""

from typing import Final

SEGMENT_BYTES: Final = 4096
WINDOW_MAX: Final = 256
WINDOW_MIN: Final = 4
BUDGET_SEGMENTS: Final = 4096


class BufferBudget:
    """Counts the segments that a group of connections holds. Over budget, each keeps a small window, so none can block the others."""

    def __init__(self) -> None:
        self.segments = 0

    def window(self) -> int:
        return WINDOW_MAX if self.segments < BUDGET_SEGMENTS else WINDOW_MIN
