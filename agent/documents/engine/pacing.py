"""Decides how long writes wait for each other. Most of a commit's cost is the same for one write as for many."""

from typing import Final

TICK_S: Final = 0.02
USEFUL_SHARE_MIN: Final = 0.4
"""Pacing stops when fewer ticks than this gain a write in their second half, which is below 50 writes a second."""
FIRST_SHARE: Final = 0.45
SMOOTHING: Final = 1 / 16
RETRY_S: Final = 1.0


class Pacer:
    """While independent writes keep arriving, each commit waits for a tick after the previous one.

    A lone writer never waits. A few writers that each await their last write would only be slowed down. They all arrive early in a tick,
    so pacing stops after two ticks, and is tried again a second later.
    """

    def __init__(self) -> None:
        self.tick_ends_at = 0.0
        """0 while commits need not wait."""
        self._useful_share = 0.0
        self._retry_at = 0.0

    def on_tick_end(self, last_write_at: float) -> None:
        was_useful = last_write_at > self.tick_ends_at - TICK_S / 2
        self._useful_share += SMOOTHING * (was_useful - self._useful_share)
        if self._useful_share < USEFUL_SHARE_MIN:
            self._retry_at = self.tick_ends_at + RETRY_S
        self.tick_ends_at = 0.0

    def on_commit(self, began_at: float, now: float, *, is_write_waiting: bool) -> None:
        if now - began_at >= TICK_S:
            return  # the next writes have had a tick to gather, and a pause would only add to their backlog
        if self._useful_share < USEFUL_SHARE_MIN and is_write_waiting and now >= self._retry_at:
            self._useful_share = FIRST_SHARE
        if self._useful_share >= USEFUL_SHARE_MIN:
            self.tick_ends_at = now + TICK_S
