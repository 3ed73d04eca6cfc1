"""Schedules periodic housekeeping on one grid per process, so that an idle agent wakes once for all that is due.

Waking up costs more CPU than most housekeeping does.
"""

import os
from typing import Final

_PHASE_S: Final = int.from_bytes(os.urandom(2)) % 1000 / 1000
"""Keeps the agents of one machine from waking together. Whole milliseconds, which are the event loop's resolution."""
_EARLY_S: Final = 0.002
"""A timer can fire this much before its time, and must not be scheduled for the same tick again."""


def until_tick(now: float, interval_s: float) -> float:
    """Seconds from `now`, in the event loop's time, to the next tick. Use an interval that is a multiple of 0.1 s or 0.25 s."""
    return interval_s - (now + _EARLY_S - _PHASE_S) % interval_s + _EARLY_S
