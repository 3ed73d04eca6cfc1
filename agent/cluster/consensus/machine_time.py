"""Assigns state machine timestamps and validates those of other members.

A leader uses the machine's time at its election plus elapsed monotonic time. In a Byzantine epoch each voter stamps its own commands,
and a false future time would expire all leases. A member therefore rejects times more than `SLACK_MS` ahead of its own estimate. The
estimate follows the local clock and catches up with committed time at no more than `DRIFT`, so f faulty members gain at most
`SLACK_MS` plus 1%.
"""

import time
from collections.abc import Callable
from typing import Final

from agent.core.machine.envelope import UNREADABLE, unseal
from agent.core.machine.machine import Machine

SLACK_MS: Final = 5_000
"""Between two correct members' reckonings: delays, and what one has not applied yet."""
DRIFT: Final = 0.01
SETTLE_S: Final = 10.0
"""For so long after a start, a switch or a state that was fetched, a member takes over what is decided: it cannot know better."""


class MachineTime:
    """`clock`: monotonic seconds."""

    def __init__(self, machine: Machine, clock: Callable[[], float] = time.monotonic) -> None:
        self._machine = machine
        self._clock = clock
        self._ms = 0
        self._since = 0.0
        self._settled_at = 0.0
        self.trusting = True
        """What is decided is right. False in a Byzantine epoch."""

    def now_ms(self) -> int:
        now_ms = self._ms + int((self._clock() - self._since) * 1000.0)
        decided_ms = self._machine.time_ms
        if decided_ms <= now_ms:
            return now_ms
        if self.trusting:
            # We began to lead before all that the last leader decided was applied here. Time must not stand still until ours is there.
            self.begin()
        return decided_ms

    def begin(self) -> None:
        """Somebody (we, or in a Byzantine epoch anyone) begins to lead: on from here. While nobody led, the time stood still."""
        self._ms, self._since = self._machine.time_ms, self._clock()

    def settle(self) -> None:
        """What is known here of the time is old."""
        self.begin()
        self._settled_at = self._clock() + SETTLE_S

    def follow(self) -> None:
        """Commands were applied, in a Byzantine epoch."""
        now, decided_ms = self._clock(), self._machine.time_ms
        took_ms = (now - self._since) * 1000.0
        own_ms = self._ms + int(took_ms)
        if decided_ms > own_ms:
            own_ms = decided_ms if now < self._settled_at else min(decided_ms, self._ms + int(took_ms * (1.0 + DRIFT)))
        self._ms, self._since = own_ms, now

    def allows(self, data: bytes) -> bool:
        """May a command say the time that this one says? What is no envelope says none, and changes nothing."""
        now = self._clock()
        if now < self._settled_at:
            return True
        try:
            said_ms = unseal(data).time_ms
        except UNREADABLE:
            return True
        return said_ms <= self._ms + (now - self._since) * 1000.0 + SLACK_MS
