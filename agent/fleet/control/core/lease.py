"""Liveness leases. An agent's lease always expires before the coordinator declares it dead.

The agent counts from when it sent the acknowledged heartbeat, the coordinator from when it received it. A half-second margin covers
6% of relative clock drift.

A new leader waits as long before it declares agents dead, and a paused one rechecks its term. No lease is extended before the agent has
been sent the current shard map.
"""

from collections import deque
from math import inf
from typing import Final

from msgspec import Struct

ALIVE: Final = "alive"
SUSPECT: Final = "suspect"
DEAD: Final = "dead"
LEFT: Final = "left"

BEATS_MAX: Final = 64
"""Maximum unacknowledged heartbeats tracked."""
LEASE_S_MAX: Final = 60.0
"""Cap on the lease that a coordinator can grant."""


class Timings(Struct, frozen=True):
    """Timeouts derived from the heartbeat interval."""

    beat_s: float = 1.0

    @property
    def suspect_s(self) -> float:
        return 2.5 * self.beat_s

    @property
    def lease_s(self) -> float:
        return 3.5 * self.beat_s

    @property
    def dead_s(self) -> float:
        return 4.0 * self.beat_s


class Lease:
    """The agent's side of the lease. `until` uses the same clock as `now`."""

    def __init__(self) -> None:
        self.until = 0.0
        self.length_s = 0.0
        self._number = 0
        self._sent: deque[tuple[int, float]] = deque(maxlen=BEATS_MAX)

    def begin(self, sent_at: float, length_s: float) -> None:
        """Start a new connection, dropping pending heartbeats. `sent_at` is the registration's send time if it counts as one, or 0."""
        self._sent.clear()
        self.length_s = min(length_s, LEASE_S_MAX)
        if sent_at:
            self.until = max(self.until, sent_at + self.length_s)

    def beat(self, now: float) -> int:
        """Record a heartbeat that is about to be sent, and return its number."""
        self._number += 1
        self._sent.append((self._number, now))
        return self._number

    def answered(self, number: int) -> float | None:
        """Extend the lease and return the heartbeat's send time. An unexpected acknowledgement is ignored and returns None."""
        while self._sent and self._sent[0][0] < number:
            self._sent.popleft()
        if not self._sent or self._sent[0][0] != number:
            return None
        sent_at = self._sent.popleft()[1]
        self.until = max(self.until, sent_at + self.length_s)
        return sent_at


class LivenessDetector:
    """The coordinator's failure detector. Silence counts only since this replica became leader and since its last stall."""

    def __init__(self, timings: Timings) -> None:
        self.timings = timings
        self.inherits_leases = False
        """Whether earlier leaders may have used other timings. If so, no agent is declared dead before `inherit` is called."""
        self.old_leases_expire_at = 0.0
        """The time by which all leases from earlier leaders have expired."""
        self.since = 0.0
        self._checked_at = self._began_at = 0.0
        self._late = False

    def begin(self, now: float) -> None:
        """Start a leadership term."""
        self.since = self._checked_at = self._began_at = now
        self.old_leases_expire_at = inf if self.inherits_leases else now
        self._late = False

    def inherit(self, beat_s: float) -> None:
        """Set the longest heartbeat interval under which earlier leaders granted leases."""
        self.old_leases_expire_at = self._began_at + Timings(beat_s).dead_s

    def poll(self, now: float) -> None:
        """Detect local stalls, during which heartbeats may be waiting unread. Call several times per heartbeat interval."""
        self._late = now - self._checked_at > self.timings.beat_s
        if self._late:
            self.since = now
        self._checked_at = now

    def extends(self, now: float) -> bool:
        """Whether leases may be renewed now. After a stall it takes two more `poll` calls, time enough to notice lost leadership."""
        return not self._late and now - self._checked_at <= self.timings.beat_s

    def state(self, heard_at: float, now: float) -> str:
        """Return the state of an agent last heard from at `heard_at`."""
        silent_s = now - max(heard_at, self.since)
        if silent_s < self.timings.suspect_s:
            return ALIVE
        return SUSPECT if silent_s < self.timings.dead_s or now < self.old_leases_expire_at else DEAD
