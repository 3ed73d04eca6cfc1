"""Assigns state machine timestamps and validates those of other members.

A leader uses the machine's time at its election plus elapsed monotonic time. In a Byzantine epoch each voter stamps its own commands,
and a false future time would expire all leases. A member therefore rejects times more than `SLACK_MS` ahead of its own estimate. The
estimate follows the local clock and catches up with committed time at no more than `DRIFT`, so f faulty members gain at most
`SLACK_MS` plus 1%.
"""

import time
from collections.abc import Callable
from typing import Final

from agent.consensus.machine.envelope import UNREADABLE, unseal
from agent.consensus.machine.machine import Machine

SLACK_MS: Final = 5_000
"""Allowed difference between correct members' estimates, which covers network delay and apply lag."""
DRIFT: Final = 0.01
SETTLE_S: Final = 10.0
"""After a start, mode switch or state transfer, a member has no reliable estimate and trusts committed time for this long."""


class MachineTime:
    """`clock` returns monotonic seconds."""

    def __init__(self, machine: Machine, clock: Callable[[], float] = time.monotonic) -> None:
        self._machine = machine
        self._clock = clock
        self._ms = 0
        self._since = 0.0
        self._settled_at = 0.0
        self.trusting = True
        """Whether committed timestamps are trusted. False in a Byzantine epoch."""

    def now_ms(self) -> int:
        now_ms = self._ms + int((self._clock() - self._since) * 1000.0)
        committed_ms = self._machine.time_ms
        if committed_ms <= now_ms:
            return now_ms
        if self.trusting:
            # We were elected before applying all of the previous leader's entries. Jump ahead so that time does not stall.
            self.begin()
        return committed_ms

    def begin(self) -> None:
        """Resume from the machine's time, which stood still without a leader.

        Called when this member becomes leader, or when any member does in a Byzantine epoch.
        """
        self._ms, self._since = self._machine.time_ms, self._clock()

    def settle(self) -> None:
        """Reset an outdated estimate and trust committed time for `SETTLE_S`."""
        self.begin()
        self._settled_at = self._clock() + SETTLE_S

    def follow(self) -> None:
        """Move the estimate toward committed time after applying commands in a Byzantine epoch."""
        now, committed_ms = self._clock(), self._machine.time_ms
        elapsed_ms = (now - self._since) * 1000.0
        own_ms = self._ms + int(elapsed_ms)
        if committed_ms > own_ms:
            own_ms = committed_ms if now < self._settled_at else min(committed_ms, self._ms + int(elapsed_ms * (1.0 + DRIFT)))
        self._ms, self._since = own_ms, now

    def allows(self, data: bytes) -> bool:
        """Whether the command's timestamp is plausible. A malformed envelope has none and is harmless."""
        now = self._clock()
        if now < self._settled_at:
            return True
        try:
            claimed_ms = unseal(data).time_ms
        except UNREADABLE:
            return True
        return claimed_ms <= self._ms + (now - self._since) * 1000.0 + SLACK_MS
