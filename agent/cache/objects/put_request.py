"""Put parameters and per-tier write progress."""

from collections import deque
from typing import Final

from agent.cache.objects.core.version import Version
from agent.cache.redis.interfaces import Absent, Key, Tier, TierError

STAMPS_MAX: Final = 8
"""Maximum times a write is restamped after meeting a newer record. Each retry implies a concurrent write."""

Expect = Version | Absent | None


class PutRequest:
    """Put parameters. Durations are seconds, or None for the namespace's default.

    `token` identifies a fill lease, and `expect` makes the put a compare-and-set.
    """

    __slots__ = ("affinity", "cost_ms", "data_type", "expect", "flags", "payload", "stale_s", "tags", "token", "tried", "ttl_s")

    def __init__(
        self,
        payload: bytes,
        flags: int = 0,
        *,
        ttl_s: float | None = None,
        stale_s: float | None = None,
        tags: tuple[bytes, ...] = (),
        data_type: str = "",
        affinity: str | None = None,
        cost_ms: int = 0,
        token: int = 0,
        expect: Expect = None,
    ) -> None:
        self.payload = payload
        self.flags = flags
        self.ttl_s = ttl_s
        self.stale_s = stale_s
        self.tags = tags
        self.data_type = data_type
        self.affinity = affinity
        self.cost_ms = cost_ms
        self.token = token
        self.expect = expect
        self.tried: deque[Version] = deque(maxlen=STAMPS_MAX)
        """Versions already attempted. If a comparison finds one, the write succeeded but its response was lost."""


class WriteProgress:
    """The per-tier progress of one version of a write. Meeting a newer record starts a new one."""

    __slots__ = ("data", "failed", "name", "stored", "ttl_ms")

    def __init__(self, name: Key, data: bytes, ttl_ms: int) -> None:
        self.name = name
        self.data = data
        self.ttl_ms = ttl_ms
        self.stored: list[str] = []
        self.failed: list[tuple[Tier, TierError]] = []
