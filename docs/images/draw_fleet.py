"""Draws the console's overview in `pilotfish up --fleet`: `console-overview.png` while it is healthy, and `laptop.png` with three faults.

    make fleet-picture

Needs Chromium and curl.
"""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.harness.fleet_demo import fleet_demo, shows, wait_for_baseline
from tests.harness.process.browser import Browser
from tests.harness.wait import wait_until

WIDTH = 1400
FAULTS = Path(sys.argv[1])

with fleet_demo() as screen, Browser() as console:
    console.open(screen.address("console"))
    shows(console, "#agents", "eu-1")
    wait_for_baseline(console)
    shows(console, "#models", "against", bound_s=300)
    shows(console, "#overview")
    wait_until(lambda: "healthy" in console.text("#summary"), "a healthy fleet", 600, 0.25)
    FAULTS.with_name("console-overview.png").write_bytes(console.screenshot(WIDTH))
    for fault in ("leak", "slow", "cut"):
        screen.fault(fault)
    shows(console, "#troubles", "the likely cause is payments", "cannot reach", "memory went from")
    shows(console, "#summary", "agents alive")
    console.evaluate("scrollTo(0, 0)")
    FAULTS.write_bytes(console.screenshot(WIDTH))
    assert console.problems == []
