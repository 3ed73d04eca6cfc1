"""Runs `pilotfish up --fleet`, and the commands that it prints."""

import os
import re
import shlex
import subprocess
import sys
from contextlib import closing, contextmanager

from tests.harness.agent import build_directory
from tests.harness.process.terminal import Terminal
from tests.harness.programs import PROJECT_FOLDERS
from tests.harness.wait import wait_until

PATIENCE_S = 240
BASELINE_INTERVALS = 45
"""More than the anomaly detector needs before it reports anything."""


class Screen:
    def __init__(self, text):
        self.text = text

    def address(self, label):
        return re.search(rf"^  {label} +(\S+?):?\s", self.text, re.MULTILINE)[1]

    def fault(self, word):
        """Run the command whose description starts with this word. Returns a function that runs the one that undoes it."""
        start, undo = re.search(rf"^  {word} .*\n    (curl .*)\n    (curl .*)$", self.text, re.MULTILINE).groups()
        _run(start)
        return lambda: _run(undo)


def _run(command):
    subprocess.run([*shlex.split(command), "--fail", "--silent", "--show-error", "--noproxy", "*"], check=True, timeout=60)


@contextmanager
def fleet_demo(*options):
    path = os.pathsep.join([*map(str, PROJECT_FOLDERS), *os.get_exec_path()])  # as in `make up`
    command = ["env", f"PATH={path}", sys.executable, "-m", "agent", "up", "--fleet", "--any-ports", *options]
    with closing(Terminal(command, build_directory(), columns=200, lines=80)) as terminal:
        yield Screen(terminal.until(r".*Ctrl-C", "the fleet", PATIENCE_S).group())
        terminal.press("\x03")
        assert terminal.exit_code() == 0


def shows(console, selector, *patterns, bound_s=PATIENCE_S):
    """Wait until the text of a part of the console matches every pattern."""
    console.evaluate(f"location.hash = '{selector}'")
    try:
        wait_until(lambda: all(re.search(one, console.text(selector)) for one in patterns), f"{patterns} in {selector}", bound_s, 0.25)
    except AssertionError as error:
        raise AssertionError(f"{error}; found {console.text(selector)!r}") from None


def component_states(console):
    """Return the state that the overview shows for each component."""
    tiles = "[...document.querySelectorAll('#components a')]"
    return dict(console.evaluate(f"{tiles}.map((tile) => [tile.dataset.key, tile.querySelector('.badge').textContent])"))


def wait_for_baseline(console):
    """Wait until the coordinator has analyzed enough calls to payments to know what is normal."""
    seen = set()

    def has_baseline():
        edges = console.evaluate("fetch('/v1/insights').then(response => response.json())")["map"]
        seen.update(edge["seen_at"] for edge in edges if edge["callee"] == "payments" and edge["latency_s"])
        return len(seen) >= BASELINE_INTERVALS

    wait_until(has_baseline, "a baseline", PATIENCE_S, 0.25)
