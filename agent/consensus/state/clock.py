"""Estimates machine time between commands, so that the time left on a lease counts down. Nothing expires by this estimate."""

import time

from agent.consensus.machine.machine import Machine
from agent.consensus.machine.ticks import LAG_MS_MAX


class MachineClock:
    def __init__(self) -> None:
        self._time_ms = -1
        self._applied_at = 0.0

    def on_applied(self, machine: Machine) -> None:
        if machine.time_ms != self._time_ms:
            self._time_ms, self._applied_at = machine.time_ms, time.monotonic()

    def left_s(self, machine: Machine, expires_ms: int) -> float:
        """A leader would have committed its time after `LAG_MS_MAX`. Without one, time stands still."""
        elapsed_ms = int((time.monotonic() - self._applied_at) * 1000) if machine.time_ms == self._time_ms else 0
        return max(expires_ms - machine.time_ms - min(elapsed_ms, LAG_MS_MAX), 0) / 1000
