"""Runs commands in the node that `make test-containers` has started."""

import os
import subprocess
import time
from pathlib import Path

NODE = Path(__file__).parent / "node" / "node.sh"
WAIT_S = 300
IMAGE_SOURCE = os.environ.get("COMPILE", "0")
"""A value of PILOTFISH_COMPILE, or "dist" for the wheel that `make dist` built."""
COMPILE = "0" if IMAGE_SOURCE == "dist" else IMAGE_SOURCE
"""For the tests that run the manual's own build commands, which build from the source."""


def attempt(script: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
    command = [str(NODE), "exec", "bash", "-euo", "pipefail", "-c", script]
    return subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=4 * WAIT_S, check=False)


def run(script: str, stdin: str = "") -> str:
    """The output of a script that must succeed."""
    done = attempt(script, stdin)
    assert done.returncode == 0, f"{script}\n{done.stdout[-4000:]}{done.stderr[-4000:]}"
    return done.stdout


def eventually(script: str, expected: str = "", stdin: str = "") -> str:
    """Repeat a script until it succeeds and prints the text, and return its output."""

    deadline = time.monotonic() + WAIT_S
    while True:
        done = attempt(script, stdin)
        if done.returncode == 0 and expected in done.stdout:
            return done.stdout
        assert time.monotonic() < deadline, f"no {expected!r} from {script}\n{done.stdout[-4000:]}{done.stderr[-4000:]}"
        time.sleep(2)


def build(*images: str) -> None:
    """Build images by their names in node/images.sh. Docker's cache makes a repetition quick."""
    run(f"tests/across/containers/node/images.sh {IMAGE_SOURCE} {' '.join(images)}")


def control_node(command: str) -> None:
    subprocess.run([NODE, command], timeout=WAIT_S, check=True)
