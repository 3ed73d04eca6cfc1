"""Paces the invalidations that an agent gossips, of responses and of objects.

Those of one key are coalesced, and the excess waits in a bounded queue. On overflow, one purge of the busiest scope (a service or a
namespace) replaces that scope's invalidations, at most once per second.
"""

from collections import Counter
from collections.abc import Callable
from itertools import islice
from typing import Final

from agent.core.token_bucket import TokenBucket

RATE: Final = 500.0
"""Sustained rate in invalidations per second."""
BURST: Final = 250.0
QUEUE_MAX: Final = 512
"""About a second's worth."""
WIDE_EVERY_S: Final = 1.0


class Outbox[T]:
    """The queue of outgoing invalidations. `now` is monotonic seconds.

    `merge` returns an invalidation that covers two of one key, or two purges of one scope. `widen` returns a purge of an invalidation's
    whole scope.
    """

    def __init__(self, merge: Callable[[T, T], T], widen: Callable[[T], T], waiting_max: int = QUEUE_MAX) -> None:
        self.coalesced = 0
        """Invalidations that were covered by one already queued."""
        self.widened = 0
        """Purges of a whole scope in place of single keys."""
        self._merge = merge
        self._widen = widen
        self._waiting_max = waiting_max
        self._waiting: dict[tuple[str, bytes], T] = {}
        self._wide: dict[str, T] = {}
        """Pending purges by scope."""
        self._next_wide_at: dict[str, float] = {}
        """When each recently purged scope may be purged again."""
        self._bucket = TokenBucket(RATE, BURST)

    def __len__(self) -> int:
        return len(self._waiting) + len(self._wide)

    @property
    def excess_s(self) -> float:
        """How long a writer must wait until its invalidation is within about a second of being sent."""
        return max(len(self._waiting) - QUEUE_MAX, 0) / RATE

    def offer(self, scope: str, key: bytes, invalidation: T) -> None:
        """Queue an invalidation that also travels another way, if there is room."""
        if len(self._waiting) < QUEUE_MAX:
            self.put(scope, key, invalidation)

    def put(self, scope: str, key: bytes, invalidation: T) -> None:
        """Queue an invalidation that must arrive."""
        name = (scope, key)
        if scope in self._wide:
            self.coalesced += 1
            self._add_to_purge(scope, invalidation)
        elif name in self._waiting:
            self.coalesced += 1
            self._waiting[name] = self._merge(self._waiting[name], invalidation)
        else:
            self._waiting[name] = invalidation
            if len(self._waiting) > self._waiting_max:
                self._widen_busiest()

    def _widen_busiest(self) -> None:
        busiest = Counter([name[0] for name in self._waiting]).most_common(1)[0][0]
        for name in [name for name in self._waiting if name[0] == busiest]:
            self._add_to_purge(busiest, self._waiting.pop(name))
        self.widened += 1

    def _add_to_purge(self, scope: str, invalidation: T) -> None:
        purge = self._widen(invalidation)
        self._wide[scope] = self._merge(self._wide[scope], purge) if scope in self._wide else purge

    def due(self, now: float) -> list[T]:
        """Remove and return the invalidations that may be sent now."""
        self._next_wide_at = {scope: at for scope, at in self._next_wide_at.items() if at > now}
        found: list[T] = []
        for scope in [scope for scope in self._wide if scope not in self._next_wide_at]:
            self._next_wide_at[scope] = now + WIDE_EVERY_S
            found.append(self._wide.pop(scope))
        for name in list(islice(self._waiting, int(self._bucket.level(now)))):
            self._bucket.take(1.0, now)
            found.append(self._waiting.pop(name))
        return found

    def wait_s(self, now: float) -> float:
        """Return the seconds until the next invalidation is due, or 0.0 if none is queued."""
        waits_s = [self._next_wide_at.get(scope, now) - now for scope in self._wide]
        if self._waiting:
            waits_s.append((1.0 - self._bucket.level(now)) / RATE)
        return max(min(waits_s), 0.0) if waits_s else 0.0
