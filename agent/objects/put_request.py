"""Put parameters and per-tier write progress."""

from collections import deque
from typing import Final

from agent.core.objects.version import Version
from agent.runtime.redis.interfaces import Absent, Key, Tier, TierError

STAMPS_MAX: Final = 8
"""Times that a write is stamped anew because a newer one was there; each needs another writer's write meanwhile."""

Expect = Version | Absent | None


class PutRequest:
    """What is to be put. Seconds; None: as the namespace says. token: of the lease to fill; expect: compare-and-set."""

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
        """Versions that it was stamped with. One that a comparison finds is this very write: it got there, and the answer did not."""


class WriteProgress:
    """One stamped write on its way. A round that meets a newer record begins with another."""

    __slots__ = ("data", "failed", "name", "stored", "ttl_ms")

    def __init__(self, name: Key, data: bytes, ttl_ms: int) -> None:
        self.name = name
        self.data = data
        self.ttl_ms = ttl_ms
        self.stored: list[str] = []
        self.failed: list[tuple[Tier, TierError]] = []
