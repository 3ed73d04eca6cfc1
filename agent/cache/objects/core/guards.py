"""Decides whether an L1 copy is still valid under Redis client tracking.

A *guard* represents one connection to a Redis server, which reports changes to the keys read on it (CLIENT TRACKING). It provides:

- **Ordering.** A connection delivers in order. Once a command sent at time `s` has its reply, every change acknowledged before `s` has been
  reported.
- **Bounded staleness.** A guard is trusted until `horizon` seconds after its last answered heartbeat was *sent*, even if the connection has
  died unnoticed. A value served under a trusted guard is therefore at most `horizon` stale.
- **Epochs.** Losing the connection, or a server flush, invalidates all of a guard's values by incrementing one counter.
- **In-flight reads.** A read marks its key first. An invalidation that arrives before the value is cached may predate or follow that value,
  so the value is returned but not cached. The same applies if several servers were queried, as during slot migration, or none replied.

There is no I/O. `now` is monotonic seconds, and keys are Redis key names.
"""

from collections.abc import Iterable
from typing import Final


class Guard:
    """The tracking state of one connection. `name` identifies the server."""

    __slots__ = ("epoch", "name", "sent_at", "up")

    def __init__(self, name: str) -> None:
        self.name: Final = name
        self.epoch = 0
        self.up = False
        self.sent_at = float("-inf")
        """When the last answered heartbeat was sent."""


class TrackingToken:
    """The guard and epoch under which a cached value was read. `shared` means that other regions also write it."""

    __slots__ = ("epoch", "guard", "shared")

    def __init__(self, guard: Guard, epoch: int) -> None:
        self.guard: Final = guard
        self.epoch: Final = epoch
        self.shared = False


class PendingRead:
    """An in-flight read. `guard` is its connection's, or None before it is sent. A `dirty` read must not be cached."""

    __slots__ = ("dirty", "epoch", "guard", "is_changed", "key")

    def __init__(self, key: bytes) -> None:
        self.key: Final = key
        self.guard: Guard | None = None
        self.epoch = 0
        self.dirty = False
        self.is_changed = False
        """Whether the server has reported a change of the key, so that the value may not even be kept as a stale copy."""


class Guards:
    """Manages one tier's guards. `horizon` is the maximum staleness in seconds under a trusted guard."""

    def __init__(self, horizon: float) -> None:
        self.horizon: Final = horizon
        self.lost = 0
        """Confirmed guards whose connection was lost."""
        self.flushed = 0
        self.changed = 0
        """Key invalidations received."""
        self.fills_dropped = 0
        """Values not cached because their key changed or their guard was lost during the read."""
        self._flights: dict[bytes, list[PendingRead]] = {}

    # -- called by connections

    def confirm(self, guard: Guard, sent_at: float) -> None:
        """Record the reply to a command sent at `sent_at` on a tracking connection."""
        guard.up = True
        guard.sent_at = max(guard.sent_at, sent_at)

    def lose(self, guard: Guard) -> None:
        """Permanently invalidate a guard whose connection closed or whose server must no longer be read."""
        self.lost += guard.up
        guard.up = False
        guard.epoch += 1

    def flush(self, guard: Guard) -> None:
        """Handle an invalidation without keys, which covers all of the server's keys."""
        self.flushed += 1
        guard.epoch += 1

    def change(self, keys: Iterable[bytes]) -> None:
        """Record invalidated keys. The caller drops its cached copies."""
        for key in keys:
            self.changed += 1
            for read in self._flights.get(key, ()):
                read.dirty = read.is_changed = True

    def invalidate_reads(self, key: bytes) -> None:
        """Prevent the key's in-flight reads from being cached."""
        for read in self._flights.get(key, ()):
            read.dirty = True

    def begin_read(self, key: bytes, guard: Guard | None) -> None:
        """Record that the key is about to be read on the guard's connection, or on an untracked one if None."""
        for read in self._flights.get(key, ()):
            if guard is None or not guard.up or (read.guard is not None and read.guard is not guard):
                read.dirty = True
            elif read.guard is None:
                read.guard = guard
                read.epoch = guard.epoch

    def wants(self, key: bytes) -> bool:
        """Return whether the key has a cacheable read in flight, so that the server should track it."""
        return key in self._flights

    # -- called by the cache

    def begin(self, key: bytes) -> PendingRead:
        """Register a read before querying the tier. `end` or `discard` must always follow."""
        read = PendingRead(key)
        self._flights.setdefault(key, []).append(read)
        return read

    def end(self, read: PendingRead) -> TrackingToken | None:
        """Finish a read just before caching its value, or after a failure. Returns None if the value must not be trusted later."""
        self.discard(read)
        guard = read.guard
        if guard is None or read.dirty or guard.epoch != read.epoch or not guard.up:
            self.fills_dropped += 1
            return None
        return TrackingToken(guard, read.epoch)

    def discard(self, read: PendingRead) -> None:
        """Finish a read that caches no value."""
        reads = self._flights[read.key]
        reads.remove(read)
        if not reads:
            del self._flights[read.key]

    def trusts(self, token: TrackingToken, now: float) -> bool:
        """Return whether a value with this token may be served, in which case it is at most `horizon` seconds stale."""
        return token.epoch == token.guard.epoch and self.is_valid(token.guard, now)

    def confirmed_at(self, token: TrackingToken) -> float:
        """Return the time until which a value with this token is known to have been current, even if its connection has closed since."""
        guard = token.guard
        epoch_while_open = guard.epoch if guard.up else guard.epoch - 1
        return guard.sent_at if token.epoch == epoch_while_open else float("-inf")

    def is_valid(self, guard: Guard, now: float) -> bool:
        """Return whether the guard is currently trusted."""
        return guard.up and now - guard.sent_at <= self.horizon

    @property
    def in_flight(self) -> int:
        """The number of keys being read."""
        return len(self._flights)
