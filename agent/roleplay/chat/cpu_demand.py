"""Measures how much CPU time this process wants, which on a crowded machine is more than it gets."""

import time
from pathlib import Path
from typing import Final

_SCHEDULER_STATS: Final = Path("/proc/self/schedstat")


def cpu_demand_s() -> float:
    """Return the CPU time used so far, plus on Linux the main thread's waits for a core."""
    try:
        waited_ns = int(_SCHEDULER_STATS.read_bytes().split()[1])
    except OSError, IndexError, ValueError:
        waited_ns = 0
    return time.process_time() + waited_ns / 1e9
