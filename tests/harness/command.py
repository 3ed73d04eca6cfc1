"""Runs the ``pilotfish`` command."""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.harness.agent import ROOT, build_directory
from tests.harness.process.fork_server import ForkedProcess, can_fork
from tests.harness.wait import BOUND_S


def pilotfish(
    *words: str, given: str = "", cwd: Path | None = None, environ: dict[str, str] | None = None
) -> subprocess.CompletedProcess[str]:
    """Run the command to completion. `given` is its stdin; `environ` replaces the environment."""
    cwd = cwd or build_directory()
    may_choose_native = environ is not None and build_directory() != ROOT  # the agent reads that variable on import
    environ = {**os.environ} if environ is None else environ
    if may_choose_native or not can_fork():
        command = [sys.executable, "-m", "agent", *words]
        return subprocess.run(command, cwd=cwd, env=environ, input=given, capture_output=True, text=True, timeout=BOUND_S, check=False)
    with tempfile.TemporaryFile("w+", encoding="utf-8") as asked, tempfile.TemporaryFile("w+", encoding="utf-8") as told:
        asked.write(given)
        asked.seek(0)
        process = ForkedProcess(["agent", *words], cwd, environ, os.dup(asked.fileno()), os.dup(told.fileno()))
        with process.stderr:
            stderr = process.stderr.read()
        code = process.wait(BOUND_S)
        told.seek(0)
        return subprocess.CompletedProcess(["pilotfish", *words], code, told.read(), stderr)


def run_module(module: str, *words: str, given: str = "") -> subprocess.CompletedProcess[str]:
    """Run a module of the checkout to completion, as ``python -m`` does. `given` is its stdin."""
    command = [sys.executable, "-m", module, *words]
    return subprocess.run(command, cwd=ROOT, input=given, capture_output=True, text=True, timeout=BOUND_S, check=False)
