"""The token buckets of one rate limit, by key, in a bounded table.

A missing bucket counts as full, so dropping a full one changes no decision. Each new key sweeps a few buckets in rotation, and drops those.
If the table is still too large, it drops the fullest of a sample. That forgives the fewest tokens, so limited clients stay limited.
"""

from collections import deque
from typing import Final

BUCKET_BYTES: Final = 200
"""The memory for a bucket and its place in the table, without the bytes of its key."""
INITIAL_BYTES_MAX: Final = 16 * 1024 * 1024
"""Applies until the budget for tables first resizes this one."""
SWEPT_PER_KEY: Final = 2
"""More than one, so that the table shrinks after a peak."""
SAMPLE_SIZE: Final = 16
EVICTIONS_PER_RESIZE: Final = 2000
"""A table shrinks in steps, which keeps the event loop responsive."""


class Bucket:
    __slots__ = ("refilled_at", "tokens")

    def __init__(self, tokens: float, refilled_at: float) -> None:
        self.tokens = tokens
        """Negative while the bucket is in debt."""
        self.refilled_at = refilled_at


class Buckets:
    """Implements `agent.core.table_budget.Table`. `rate` is in tokens per second."""

    def __init__(self, rate: float, burst: float, keys_max: int) -> None:
        self._rate = rate
        self._burst = burst
        self._keys_max = keys_max
        self._bytes_max = INITIAL_BYTES_MAX
        self.used_bytes = 0
        self._by_key: dict[bytes, Bucket] = {}
        self._rotation: deque[bytes] = deque()
        """Every key, in the order in which the sweep visits them."""
        self._last_added_at = 0.0

    def reconfigure(self, rate: float, burst: float, keys_max: int) -> None:
        """Apply a changed limit. Used tokens stay used."""
        for bucket in self._by_key.values():
            debt = min(bucket.tokens, 0.0)
            bucket.tokens = max(bucket.tokens + burst - self._burst, debt)
        self._rate = rate
        self._burst = burst
        self._keys_max = keys_max

    def refill(self, key: bytes, now: float) -> Bucket:
        """Return the key's bucket with the tokens that it has now."""
        bucket = self._by_key.get(key)
        if bucket is None:
            return self._add(key, now)
        bucket.tokens = self._tokens_at(bucket, now)
        bucket.refilled_at = now
        return bucket

    def level(self, key: bytes) -> float:
        """Return the tokens in the key's bucket, without refilling it."""
        bucket = self._by_key.get(key)
        return bucket.tokens if bucket is not None else self._burst

    def resize(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        for _ in range(EVICTIONS_PER_RESIZE):
            if self.used_bytes <= bytes_max:
                break
            self._evict_fullest(self._last_added_at)

    def __len__(self) -> int:
        return len(self._by_key)

    def _tokens_at(self, bucket: Bucket, now: float) -> float:
        tokens = bucket.tokens + max(now - bucket.refilled_at, 0.0) * self._rate
        return min(tokens, self._burst)

    def _add(self, key: bytes, now: float) -> Bucket:
        size = BUCKET_BYTES + len(key)
        self._drop_full(now)
        for _ in range(min(SWEPT_PER_KEY, len(self._by_key))):
            if len(self._by_key) >= self._keys_max or self.used_bytes + size > self._bytes_max:
                self._evict_fullest(now)
        bucket = Bucket(self._burst, now)
        self._by_key[key] = bucket
        self._rotation.append(key)
        self.used_bytes += size
        self._last_added_at = now
        return bucket

    def _drop_full(self, now: float) -> None:
        for _ in range(min(SWEPT_PER_KEY, len(self._by_key))):
            key = self._rotation.popleft()
            if self._tokens_at(self._by_key[key], now) >= self._burst:
                self._forget(key)
            else:
                self._rotation.append(key)

    def _evict_fullest(self, now: float) -> None:
        sample = [self._rotation.popleft() for _ in range(min(SAMPLE_SIZE, len(self._by_key)))]
        levels = [self._tokens_at(self._by_key[key], now) for key in sample]
        fullest = levels.index(max(levels))
        self._forget(sample.pop(fullest))
        self._rotation.extend(sample)

    def _forget(self, key: bytes) -> None:
        del self._by_key[key]
        self.used_bytes -= BUCKET_BYTES + len(key)
