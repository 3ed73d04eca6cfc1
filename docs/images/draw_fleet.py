"""Draws `docs/images/laptop.png`: the console of `pilotfish up --fleet` with the three faults that its screen suggests.

    make fleet-picture

Needs Chromium and curl.
"""

import base64
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.harness.fleet_demo import fleet_demo, shows, wait_for_baseline
from tests.harness.process.browser import Browser

WIDTH = 1400
LAST_PANEL = "#rollouts"

with fleet_demo() as screen, Browser() as console:
    console.call("Emulation.setDeviceMetricsOverride", width=WIDTH, height=900, deviceScaleFactor=1, mobile=False)
    console.open(screen.address("console"))
    shows(console, "#agents", "eu-1")
    wait_for_baseline(console)
    for fault in ("leak", "slow", "cut"):
        screen.fault(fault)
    shows(console, "#troubles", "the likely cause is payments", "cannot reach", "memory went from")
    height = console.evaluate(f"document.querySelector('{LAST_PANEL}').getBoundingClientRect().bottom") + 16
    clip = {"x": 0, "y": 0, "width": WIDTH, "height": round(height), "scale": 1}
    picture = console.call("Page.captureScreenshot", format="png", captureBeyondViewport=True, clip=clip)
    Path(sys.argv[1]).write_bytes(base64.b64decode(picture["data"]))
    assert console.problems == []
