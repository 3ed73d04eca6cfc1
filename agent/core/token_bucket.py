"""The token bucket behind the agent's rate limits.

The proxy's limits (`agent.proxy.routing.ratelimit`) repeat this arithmetic in compiled code, to save calls on the request path.
"""


class TokenBucket:
    """Gains `rate` tokens a second, up to `burst`. `now` is monotonic seconds.

    `take` never refuses, so the level may become negative. The caller decides from `level` or `empty_at` whether to take, refuse or wait.
    """

    __slots__ = ("_level", "_updated_at", "burst", "rate")

    def __init__(self, rate: float, burst: float, now: float = 0.0, *, level: float | None = None) -> None:
        """The bucket starts full, unless `level` is given."""
        self.rate = rate
        self.burst = burst
        self._level = burst if level is None else level
        self._updated_at = now

    def level(self, now: float) -> float:
        elapsed_s = max(now - self._updated_at, 0.0)
        return min(self._level + elapsed_s * self.rate, self.burst)

    def take(self, amount: float, now: float) -> None:
        """A negative amount returns tokens."""
        self._level = self.level(now) - amount
        self._updated_at = now

    @property
    def empty_at(self) -> float:
        """The time at which the level is 0, which lies ahead while the bucket is in debt. It needs a positive rate."""
        return self._updated_at - self._level / self.rate
