"""Decides how long writes wait for each other. Most of a commit's cost is the same for one write as for many.

The owners of a replica share their ticks. A change names the other owners' earlier commits as its causes, so those are a whole tick older,
and in another replica, one tick commits them all. With ticks of its own, a receiver would often have to wait for a second one.

An owner with time to spare applies peers' changes within a tick, in a commit of their own. Its own writes still wait: committing them
early would send the peers more messages, and each region would drive the other's commits.
"""

from math import inf
from typing import Final

TICK_S: Final = 0.025
CLOCK_ERROR_S: Final = 0.001
"""A batch that a tick has started may seem to have begun just before it."""
LATE_S: Final = 0.01
USEFUL_SHARE_MIN: Final = 0.4
"""Pacing stops when fewer waits than this gain a write in their last LATE_S, which is below 50 writes a second."""
FIRST_SHARE: Final = 0.45
SMOOTHING: Final = 1 / 16
RETRY_S: Final = 1.0
REST_PER_COMMIT: Final = 0.5
"""Before an early commit, the thread rests for this multiple of its last commit's duration."""


class Pacer:
    """While independent writes keep arriving, one commit begins in each tick.

    A lone writer never waits. A few writers that each await their last write would only be slowed down. They all arrive early in a tick,
    so pacing stops after a few ticks, and is tried again a second later.
    """

    def __init__(self) -> None:
        self.tick_ends_at = 0.0
        """0 while commits need not wait."""
        self._wait_s = 0.0
        self._useful_share = 0.0
        self._retry_at = 0.0
        self._committed_at = 0.0
        self._commit_s = 0.0

    def early_commit_at(self, ready_at: float) -> float:
        """When to apply peers' changes that are ready at that time. Infinity if that commit would delay the next tick's."""
        begins_at = max(ready_at, self._committed_at + REST_PER_COMMIT * self._commit_s)
        return begins_at if begins_at + self._commit_s < self.tick_ends_at else inf

    def on_early_commit(self, began_at: float, now: float) -> None:
        self._committed_at = now
        self._commit_s = now - began_at

    def on_tick_end(self, last_write_at: float, peer_messages: int = 0) -> None:
        """Peers commit on ticks too, so their messages may all arrive early in one. They await no response."""
        late_from = self.tick_ends_at - min(LATE_S, self._wait_s / 2)
        was_useful = last_write_at > late_from or peer_messages > 1
        evidence = min(self._wait_s / (2 * LATE_S), 1.0)  # a short wait says little about the rate of writes
        self._useful_share += SMOOTHING * evidence * (was_useful - self._useful_share)
        if self._useful_share < USEFUL_SHARE_MIN:
            self._retry_at = self.tick_ends_at + RETRY_S
        self.tick_ends_at = 0.0

    def end_tick_early(self) -> None:
        """For an urgent write. A wait that was cut short says nothing about whether waiting is useful."""
        self.tick_ends_at = 0.0

    def on_commit(self, began_at: float, now: float, shared_now: float, *, is_write_waiting: bool) -> None:
        """Decide whether the next writes wait for a tick.

        `shared_now` is the time by a clock that all owners of the replica have. If theirs differ, replication only takes longer.
        """
        duration_s = now - began_at
        self._committed_at = now
        self._commit_s = duration_s
        into_tick_s = (shared_now - duration_s + CLOCK_ERROR_S) % TICK_S - CLOCK_ERROR_S
        wait_s = TICK_S - into_tick_s - duration_s
        if wait_s <= 0:
            return  # the next tick has begun, and a pause would only add to its backlog
        if self._useful_share < USEFUL_SHARE_MIN and is_write_waiting and now >= self._retry_at:
            self._useful_share = FIRST_SHARE
        if self._useful_share >= USEFUL_SHARE_MIN:
            self.tick_ends_at = now + wait_s
            self._wait_s = wait_s
