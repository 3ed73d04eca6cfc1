"""Liveness leases. An agent's lease always expires before the coordinator declares it dead.

The agent counts from when it sent the acknowledged heartbeat, the coordinator from when it received it. A half-second margin covers
6% of relative clock drift.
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
"""Beats that are remembered until they are answered."""
LEASE_S_MAX: Final = 60.0
"""No coordinator can give a longer one."""


class Timings(Struct, frozen=True):
    """All from how often an agent says that it is there."""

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
    """The agent's end. `until`: by the clock that `now` is of."""

    def __init__(self) -> None:
        self.until = 0.0
        self.length_s = 0.0
        self._number = 0
        self._sent: deque[tuple[int, float]] = deque(maxlen=BEATS_MAX)

    def begin(self, sent_at: float, length_s: float) -> None:
        """On another connection: no beat of the one before is answered on it. sent_at: of what was answered in place of a beat, or 0."""
        self._sent.clear()
        self.length_s = min(length_s, LEASE_S_MAX)
        if sent_at:
            self.until = max(self.until, sent_at + self.length_s)

    def beat(self, now: float) -> int:
        """A beat is about to be sent: its number."""
        self._number += 1
        self._sent.append((self._number, now))
        return self._number

    def answered(self, number: int) -> float | None:
        """When the beat that is answered was sent; None for one that is not waited for, which extends nothing."""
        while self._sent and self._sent[0][0] < number:
            self._sent.popleft()
        if not self._sent or self._sent[0][0] != number:
            return None
        sent_at = self._sent.popleft()[1]
        self.until = max(self.until, sent_at + self.length_s)
        return sent_at


class LivenessDetector:
    """The coordinator's end. It counts silence only while it listened itself: since it leads, and since it was last held up."""

    def __init__(self, timings: Timings) -> None:
        self.timings = timings
        self.heir = False
        """Whether there may have been leaders before with other timings. Nobody is dead then before `inherit` has told them."""
        self.sure_at = 0.0
        """Until then a lease that a leader before gave may last."""
        self.since = 0.0
        self._looked_at = self._began_at = 0.0
        self._late = False

    def begin(self, now: float) -> None:
        """It leads from now on."""
        self.since = self._looked_at = self._began_at = now
        self.sure_at = inf if self.heir else now
        self._late = False

    def inherit(self, beat_s: float) -> None:
        """The longest heartbeat by which leases were given before it led."""
        self.sure_at = self._began_at + Timings(beat_s).dead_s

    def look(self, now: float) -> None:
        """Called several times a beat. Who comes late (a pause, a busy processor) may have words waiting that it has not read."""
        self._late = now - self._looked_at > self.timings.beat_s
        if self._late:
            self.since = now
        self._looked_at = now

    def extends(self, now: float) -> bool:
        """Whether a beat may be answered now. After a pause not before the look after the next: by then it has heard that another leads."""
        return not self._late and now - self._looked_at <= self.timings.beat_s

    def state(self, heard_at: float, now: float) -> str:
        """What an agent is that was heard last then."""
        silent_s = now - max(heard_at, self.since)
        if silent_s < self.timings.suspect_s:
            return ALIVE
        return SUSPECT if silent_s < self.timings.dead_s or now < self.sure_at else DEAD
