"""Explains tail latency: finds an event loop's longest busy period, and splits it into CPU time, waiting for a CPU, and blocking."""

import time
from pathlib import Path

INTERVAL_S = 0.005


def longest_busy_period(pid: int, seconds: float) -> str:
    """Sample the main thread for the longest time in which it was never seen idle. Run it outside the observed process."""
    process, end = Path(f"/proc/{pid}"), time.monotonic() + seconds
    longest, last_idle = [0.0, 0.0, 0.0], None
    while time.monotonic() < end:
        if "poll" in (process / "wchan").read_text():
            cpu_ns, queued_ns, _ = map(int, (process / "schedstat").read_text().split())
            idle = (time.monotonic() * 1000, cpu_ns / 1e6, queued_ns / 1e6)
            longest = max(longest, [now - before for now, before in zip(idle, last_idle or idle, strict=True)])
            last_idle = idle
        time.sleep(INTERVAL_S)
    if last_idle is None:
        return "never seen idle"
    total, cpu, queued = longest
    return f"{total:.0f} ms ({cpu:.0f} running, {queued:.0f} waiting for a CPU, {max(total - cpu - queued, 0):.0f} asleep, as for the GIL)"
