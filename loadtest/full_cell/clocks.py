"""Runs a program and its children with slowed wall clocks, as DieCast does (NSDI 2008).

At a slowdown of 10, a process that needs 60% of a core gets by with 6%, and still sees the same rates, timers and batches.
Computation and the disk seem faster by as much, so such a run proves capacity and says nothing about latency.
"""

import ctypes
import mmap
import os
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryDirectory

SCHEDULE_VARIABLE = "SLOW_CLOCKS_SCHEDULE"
PERIODS_MAX = 8
NOTICE_NS = 500_000_000
"""A period starts this long after it was planned, in real time."""


class _Period(ctypes.Structure):
    _fields_ = (("real_start", ctypes.c_int64), ("slowed_start", ctypes.c_int64), ("slowdown", ctypes.c_double))


class _Schedule(ctypes.Structure):
    """As in slow_clocks.c."""

    _fields_ = (("wall_offset", ctypes.c_int64), ("count", ctypes.c_int64), ("periods", _Period * PERIODS_MAX))


def environ() -> dict[str, str]:
    """Return the variables that give a process this one's clocks. Without slowed clocks, there are none."""
    if SCHEDULE_VARIABLE not in os.environ:
        return {}
    return {name: os.environ[name] for name in ("LD_PRELOAD", SCHEDULE_VARIABLE)}


def run(command: Sequence[str]) -> int:
    """Run a command whose clocks keep real time until it calls `slow_down`, and return its exit code."""
    with TemporaryDirectory(prefix="pilotfish-clocks-") as name:
        folder = Path(name)
        library = folder / "slow_clocks.so"
        subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-o", library, Path(__file__).with_name("slow_clocks.c"), "-ldl"], check=True)
        now = time.monotonic_ns()
        schedule = _Schedule(wall_offset=time.time_ns() - now, count=1)
        schedule.periods[0] = _Period(now, now, 1.0)
        path = folder / "schedule"
        path.write_bytes(bytes(schedule))
        for readable in (folder, library, path):
            readable.chmod(0o755)  # PostgreSQL may run as another user
        variables = {"LD_PRELOAD": str(library), SCHEDULE_VARIABLE: str(path)}
        return subprocess.run(command, env=os.environ | variables, check=False).returncode


def slow_down(slowdown: float) -> None:
    """Raise the slowdown of all processes, unless it is that high already. Lowering it would make the waits in progress end late."""
    if not environ():
        return
    with Path(os.environ[SCHEDULE_VARIABLE]).open("r+b") as file:
        schedule = _Schedule.from_buffer(mmap.mmap(file.fileno(), 0))
    last = schedule.periods[schedule.count - 1]
    if slowdown <= last.slowdown:
        return
    slowed_start = time.monotonic_ns() + round(NOTICE_NS / last.slowdown)
    real_start = last.real_start + round((slowed_start - last.slowed_start) * last.slowdown)
    schedule.periods[schedule.count] = _Period(real_start, slowed_start, slowdown)
    schedule.count += 1
    time.sleep(NOTICE_NS / last.slowdown / 1e9)


def real_s() -> float:
    """Read a clock that is never slowed."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)
