"""Measures CPU throttling of this cgroup (CFS bandwidth control), a common cause of false failure detection in sidecars."""

from agent.runtime.cgroup import Cgroup


class Throttle:
    """Measures the fraction of time throttled between calls to `read`, or 0 if the kernel does not report it."""

    def __init__(self, cgroup: Cgroup | None = None) -> None:
        self._cgroup = cgroup or Cgroup.of()
        self.throttled_s = 0.0
        """Total since the cgroup was created."""
        self._read_at = float("-inf")

    def read(self, now: float) -> float:
        """Return throttled seconds per second, which exceeds 1 if several threads were throttled."""
        before, at = self.throttled_s, self._read_at
        self._read_at = now
        self.throttled_s = self._cgroup.throttled_s()
        if now <= at or at == float("-inf"):
            return 0.0
        return max(self.throttled_s - before, 0.0) / (now - at)
