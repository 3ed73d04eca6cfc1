"""Draws `docs/images/laptop.png`: the console of `pilotfish up --fleet` while the rollout runs that its screen suggests.

    python docs/images/draw_fleet.py docs/images/laptop.png

Needs Chromium.
"""

import re
import shlex
import subprocess
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.harness.process.browser import Browser
from tests.harness.wait import wait_until

UP = ["up", "--fleet", "--for", "300s"]


def main(target: str) -> int:
    """Start the suggested rollout and capture the console after its first step."""
    fleet = subprocess.Popen([sys.executable, "-m", "agent", *UP], stdout=subprocess.PIPE, text=True)
    assert fleet.stdout is not None
    try:
        output = ""
        for line in fleet.stdout:
            print(line, end="")
            output += line
            if line.startswith("Ctrl-C"):
                break
        console = re.search(r"console +(\S+)", output)
        rollout = re.search(r"(rollout start .*)", output)
        assert console and rollout
        subprocess.run([sys.executable, "-m", "agent", *shlex.split(rollout.group(1))], check=True)
        with Browser() as browser:
            browser.call("Emulation.setDeviceMetricsOverride", width=1360, height=900, deviceScaleFactor=1, mobile=False)
            browser.open(console.group(1))
            wait_until(lambda: browser.evaluate("!!document.querySelector('.steps .past')"), "the second step", 200.0)
            Path(target).write_bytes(browser.screenshot())
            assert browser.problems == []
    finally:
        fleet.terminate()
        fleet.wait()
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
