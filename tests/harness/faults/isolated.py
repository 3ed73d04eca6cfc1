"""Gives each cell its own network, mounts and process tree, so that cells run side by side and leave nothing behind. Needs root."""

import json
import subprocess
import sys
from pathlib import Path

from tests.harness.agent import ROOT
from tests.harness.faults.cell import Cell, Measurement

RESULT_FILE = "result.json"
PROGRAMS = ("unshare", "setpriv", "ip", "nft", "cc", "prometheus", "postgres", "redis-server")
UNSHARE = ("unshare", "--net", "--ipc", "--pid", "--mount-proc", "--kill-child")
CELL_BOUND_S = 600


def run_isolated(cell: Cell, parent: Path) -> Measurement:
    """The cell's files and logs stay in a folder of its name."""
    folder = parent / cell.name
    folder.mkdir()
    command = [*UNSHARE, sys.executable, "-m", "tests.harness.faults", cell.name, str(folder)]
    try:
        # Linux shares CPU between sessions first, so that one cell's start does not slow the others down.
        done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=CELL_BOUND_S, check=False, start_new_session=True)
    except subprocess.TimeoutExpired:
        return Measurement(problems=[f"did not finish in {CELL_BOUND_S} s"])
    if done.returncode != 0:
        return Measurement(problems=[done.stderr[-3000:]])
    return Measurement(**json.loads((folder / RESULT_FILE).read_text()))
