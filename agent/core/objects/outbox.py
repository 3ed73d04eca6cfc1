"""Paces the invalidations that an agent gossips. Writes to one key are coalesced."""

from collections import Counter, OrderedDict
from typing import Final

from agent.core.cache.outbox import BURST, QUEUE_MAX, RATE
from agent.core.objects.invalidation import Invalidation
from agent.core.token_bucket import TokenBucket

BACKLOG_MAX: Final = 8_192
"""Beyond this many, one purge replaces the invalidations of the busiest namespace. Only writers that do not wait get this far."""


class WrittenOutbox:
    """The queue of outgoing invalidations of single keys. `now` is monotonic seconds."""

    def __init__(self) -> None:
        self._waiting: OrderedDict[tuple[str, bytes], Invalidation] = OrderedDict()
        self._purges: list[Invalidation] = []
        self._bucket = TokenBucket(RATE, BURST)

    def __len__(self) -> int:
        return len(self._waiting) + len(self._purges)

    @property
    def excess_s(self) -> float:
        """How long a writer must wait until its invalidation is within about a second of being sent."""
        return max(len(self._waiting) - QUEUE_MAX, 0) / RATE

    def offer(self, message: Invalidation) -> None:
        """Queue an invalidation that also travels another way, if there is room."""
        if len(self._waiting) < QUEUE_MAX:
            self.put(message)

    def put(self, message: Invalidation) -> None:
        """Queue an invalidation that must arrive."""
        name = (message.namespace, message.key)
        before = self._waiting.get(name, message)
        newest = message if message.newest >= before.newest else before
        newest.is_for_tiers = message.is_for_tiers or before.is_for_tiers
        self._waiting[name] = newest
        if len(self._waiting) > BACKLOG_MAX:
            self._collapse()

    def _collapse(self) -> None:
        ((namespace, _),) = Counter(namespace for namespace, _ in self._waiting).most_common(1)
        replaced = [self._waiting.pop(name) for name in list(self._waiting) if name[0] == namespace]
        purge = Invalidation(namespace, b"", None, max(message.newest for message in replaced))
        purge.is_for_tiers = any(message.is_for_tiers for message in replaced)
        self._purges.append(purge)

    def due(self, now: float) -> list[Invalidation]:
        """Remove and return the invalidations that may be sent now."""
        found, self._purges = self._purges, []
        while self._waiting and self._bucket.level(now) >= 1.0:
            self._bucket.take(1.0, now)
            found.append(self._waiting.popitem(last=False)[1])
        return found

    def wait_s(self, now: float) -> float:
        """Return the seconds until another invalidation may be sent."""
        return max((1.0 - self._bucket.level(now)) / RATE, 0.0)
