"""Limits a migration's keys and bytes per second, and how long each call blocks a node."""

import math
from collections.abc import Awaitable, Callable
from typing import Final

from msgspec import Struct

from agent.core.backoff import Backoff
from agent.core.token_bucket import TokenBucket


class RateLimits(Struct, frozen=True):
    """A rate of 0 is unlimited. A MIGRATE carries up to `batch_max` keys and may block for `call_ms`, unless a single key takes longer.
    Migration pauses while either node's PING latency is `latency_ms` above the minimum."""

    keys_per_s: float = 0.0
    bytes_per_s: float = 0.0
    call_ms: float = 10.0
    latency_ms: float = 20.0
    batch_max: int = 100


_BURST_S: Final = 0.1
PAUSE_S: Final = 0.05
PAUSE_MAX_S: Final = 1.0
PAUSES_MAX: Final = 30
"""After this many consecutive pauses, migration continues with minimal batches, since an open slot costs clients a redirect per request."""


class Throttle:
    """Two token buckets with a burst of 0.1 s, and an adaptive batch size."""

    def __init__(self, pace: RateLimits, now: Callable[[], float], sleep: Callable[[float], Awaitable[None]]) -> None:
        self.pace = pace
        self.batch = min(10, pace.batch_max)
        self.paused_s = 0.0
        self.pauses = 0
        self._quickest = math.inf
        self._now = now
        self._sleep = sleep
        self._keys = TokenBucket(pace.keys_per_s, pace.keys_per_s * _BURST_S, now(), level=0.0)
        self._bytes = TokenBucket(pace.bytes_per_s, pace.bytes_per_s * _BURST_S, now(), level=0.0)

    async def take(self, keys: int, octets: int) -> None:
        """Wait until the rate limits allow this batch."""
        wait = max(self._reserve(self._keys, keys), self._reserve(self._bytes, octets))
        if wait > 0:
            await self._sleep(wait)

    def _reserve(self, bucket: TokenBucket, amount: int) -> float:
        """Take tokens, and return the seconds until the earlier batches are paid for."""
        if bucket.rate <= 0:
            return 0.0
        now = self._now()
        delay_s = max(bucket.empty_at - now, 0.0)
        bucket.take(amount, now)
        return delay_s

    def took(self, keys: int, seconds: float) -> None:
        """Adapt the batch size to a call's duration."""
        if seconds * 1000 > self.pace.call_ms:
            self.batch = max(1, self.batch // 2)
        elif keys >= self.batch:
            self.batch = min(self.pace.batch_max, self.batch + max(1, self.batch // 4))

    async def calm(self, ping: Callable[[], Awaitable[float]]) -> None:
        """Back off until latency is normal. `ping` returns the slower node's latency in seconds."""
        backoff = Backoff(PAUSE_S, PAUSE_MAX_S)
        for _ in range(PAUSES_MAX):
            took = await ping()
            self._quickest = min(took, self._quickest)  # the network's round-trip time
            if (took - self._quickest) * 1000 <= self.pace.latency_ms:
                return
            self.batch = max(1, self.batch // 2)
            pause = backoff.next_s()
            self.pauses += 1
            self.paused_s += pause
            await self._sleep(pause)
