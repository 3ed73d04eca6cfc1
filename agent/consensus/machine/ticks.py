"""When a leader commits its time although no client writes.

A new leader continues from the time of the last command, because any later time could end a lease early. So whatever has passed since
is added to every lease, and ticks keep that small beside the time that the next lease has left.
"""

from typing import Final

from agent.consensus.machine.machine import Machine
from agent.consensus.machine.shared import NEVER_MS

LAG_MS_MIN: Final = 1_000
LAG_MS_MAX: Final = 10_000
LAG_DIVISOR: Final = 20


def next_tick_ms(machine: Machine) -> int:
    """Return the machine time at which the next tick is due, or `NEVER_MS`."""
    expiry_ms = machine.next_due()
    if expiry_ms == NEVER_MS:
        return NEVER_MS
    lag_ms = (expiry_ms - machine.time_ms) // LAG_DIVISOR
    return min(expiry_ms, machine.time_ms + min(max(lag_ms, LAG_MS_MIN), LAG_MS_MAX))
