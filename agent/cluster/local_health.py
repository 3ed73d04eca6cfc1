"""Computes Lifeguard's local health input, so a stalled agent is slower to suspect others. Also releases memory after membership
changes.
"""

from collections.abc import Callable
from typing import Final

from agent.runtime.cgroup import Cgroup

LEVEL_MAX: Final = 7
JOIN_BURST: Final = 100
"""This many joins queue about a megabyte of broadcasts, which can be released once they are sent."""
LEVELS_PER_S: Final = 8.0
"""Converts the fraction of time lost to a level: one eighth is level 1, and seven eighths is level 7."""


class Throttle:
    """Measures CPU throttling of this cgroup (CFS bandwidth control), a common cause of false failure detection in sidecars."""

    def __init__(self, cgroup: Cgroup | None = None) -> None:
        self._cgroup = cgroup or Cgroup.of()
        self.throttled_s = 0.0
        """Total since the cgroup was created."""
        self._read_at = float("-inf")

    def read(self, now: float) -> float:
        """Return throttled seconds per second since the last call: above 1 if several threads were, and 0 if the kernel has no count."""
        before, at = self.throttled_s, self._read_at
        self._read_at = now
        self.throttled_s = self._cgroup.throttled_s()
        if now <= at or at == float("-inf"):
            return 0.0
        return max(self.throttled_s - before, 0.0) / (now - at)


class LocalHealth:
    """Updates `level` once a second. It rises immediately but falls by one per second, so that periodic throttling keeps it raised."""

    def __init__(self, throttle: Throttle) -> None:
        self.throttle = throttle
        self.level = 0
        self.throttled_share = 0.0
        self._lag_s = 0.0
        self._at = float("-inf")

    def poll(self, now: float, lag_s: float) -> int:
        """Update and return the level. `lag_s` is the cumulative event-loop lag."""
        elapsed = now - self._at
        lost = max(lag_s - self._lag_s, 0.0)
        lag_share = lost / elapsed if 0.0 < elapsed < float("inf") else 0.0
        self._lag_s, self._at = lag_s, now
        self.throttled_share = self.throttle.read(now)
        level = min(LEVEL_MAX, int(LEVELS_PER_S * max(lag_share, self.throttled_share)))
        self.level = max(level, self.level - 1)
        return self.level


class MemoryTrimmer:
    """Returns memory to the OS once many members have appeared, usually on joining, and their broadcasts are sent."""

    def __init__(self, trim_heap: Callable[[], bool]) -> None:
        self._trim_heap = trim_heap
        self._members = 0

    def poll(self, members: int, queued: int) -> None:
        """Call it once a second. `queued` is the number of pending broadcasts."""
        if members < self._members:
            self._members = members
        if queued == 0 and members - self._members >= JOIN_BURST:
            self._members = members
            self._trim_heap()
