"""Decides whether an L1 copy is still valid under Redis client tracking.

A *guard* stands for one life of one connection to a Redis server, on which values are read and on which the server tells of every
change to a key that was read there (CLIENT TRACKING). Its warranty:

- **In order.** What the server sends on one connection arrives in order. So when the answer to anything that was sent at `s` has come,
  every change that was acknowledged before `s` has been told here.
- **Bounded.** A guard is trusted until `horizon` seconds after the last answered beat was *sent*, whether or not anyone has noticed
  yet that the connection is dead. A value that is served under a trusted guard is therefore never more than `horizon` behind.
- **Epochs.** All that a guard stood for is stale at once, at the cost of one number, when its connection is lost, or when its server
  says that it dropped everything.
- **In flight.** A read marks its key before it asks. A change that is told between the question and the moment in which the value is
  kept may be of before or after that value: nobody can tell, so it is handed to its reader and not kept. The same where more than one
  server was asked, as while slots move, or none answered.

Sans-IO: `now` is monotonic seconds. Keys are the octets by which the server names them.
"""

from collections.abc import Iterable
from typing import Final


class Guard:
    """One connection's warranty, for its life. name: the server's."""

    __slots__ = ("epoch", "name", "sent_at", "up")

    def __init__(self, name: str) -> None:
        self.name: Final = name
        self.epoch = 0
        self.up = False
        self.sent_at = float("-inf")
        """When the last answered beat was sent."""


class TrackingToken:
    """A kept value's warrant: the guard, and the guard's epoch in which the value was read. shared: other regions write it too."""

    __slots__ = ("epoch", "guard", "shared")

    def __init__(self, guard: Guard, epoch: int) -> None:
        self.guard: Final = guard
        self.epoch: Final = epoch
        self.shared = False


class PendingRead:
    """A read in flight. guard: of the connection on which it was asked; None: not yet. dirty: its value is not to be kept."""

    __slots__ = ("dirty", "epoch", "guard", "key")

    def __init__(self, key: bytes) -> None:
        self.key: Final = key
        self.guard: Guard | None = None
        self.epoch = 0
        self.dirty = False


class Guards:
    """The rules over all guards of one tier. horizon: seconds; how far a value may be behind that is served under a trusted guard."""

    def __init__(self, horizon: float) -> None:
        self.horizon: Final = horizon
        self.lost = 0
        """Guards whose connection was lost after it had warranted something."""
        self.flushed = 0
        self.changed = 0
        """Changes of keys that were told."""
        self.fills_dropped = 0
        """Values that were not kept, since their key changed or their guard was lost while they were read."""
        self._flights: dict[bytes, list[PendingRead]] = {}

    # -- what the connections say

    def confirm(self, guard: Guard, sent_at: float) -> None:
        """What was sent at that time on the guard's connection has been answered, and the server tells of changes there."""
        guard.up = True
        guard.sent_at = max(guard.sent_at, sent_at)

    def lose(self, guard: Guard) -> None:
        """The connection is gone, or its server is not to be read any more. It does not come back: the next one has another guard."""
        self.lost += guard.up
        guard.up = False
        guard.epoch += 1

    def flush(self, guard: Guard) -> None:
        """The server says that all of its keys may have changed (an invalidation without keys)."""
        self.flushed += 1
        guard.epoch += 1

    def change(self, keys: Iterable[bytes]) -> None:
        """The keys have changed, whoever says so; the host drops what it holds of them."""
        for key in keys:
            self.changed += 1
            self.doubt(key)

    def doubt(self, key: bytes) -> None:
        """What is being read of the key is not to be kept: there was no answer, or nobody knows whose."""
        for mark in self._flights.get(key, ()):
            mark.dirty = True

    def ask(self, key: bytes, guard: Guard | None) -> None:
        """The key is about to be asked for on the guard's connection; None: on one that tells of no changes."""
        for mark in self._flights.get(key, ()):
            if guard is None or not guard.up or (mark.guard is not None and mark.guard is not guard):
                mark.dirty = True
            elif mark.guard is None:
                mark.guard = guard
                mark.epoch = guard.epoch

    def wants(self, key: bytes) -> bool:
        """Whether the server is to remember that the key was read: its value may be kept."""
        return key in self._flights

    # -- what the cache asks

    def begin(self, key: bytes) -> PendingRead:
        """Before the tier is asked for the key. `end` must follow, whatever happens."""
        mark = PendingRead(key)
        self._flights.setdefault(key, []).append(mark)
        return mark

    def end(self, mark: PendingRead) -> TrackingToken | None:
        """The value is about to be kept (or none came). None: it is not to be trusted later."""
        marks = self._flights[mark.key]
        marks.remove(mark)
        if not marks:
            del self._flights[mark.key]
        guard = mark.guard
        if guard is None or mark.dirty or guard.epoch != mark.epoch or not guard.up:
            self.fills_dropped += 1
            return None
        return TrackingToken(guard, mark.epoch)

    def trusts(self, seal: TrackingToken, now: float) -> bool:
        """Whether a value may be served under its seal: it is then at most `horizon` seconds behind the tier."""
        return seal.epoch == seal.guard.epoch and self.stands(seal.guard, now)

    def stands(self, guard: Guard, now: float) -> bool:
        """Whether a guard is to be trusted at all."""
        return guard.up and now - guard.sent_at <= self.horizon

    @property
    def in_flight(self) -> int:
        """Keys that are being read."""
        return len(self._flights)
