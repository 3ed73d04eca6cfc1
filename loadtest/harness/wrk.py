"""Runs wrk on one thread and parses its results."""

import json
import os
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from loadtest.harness.processes import CLIENT_CORE

LUA = Path(__file__).parents[1] / "lua"


@dataclass(frozen=True)
class WrkResult:
    """wrk's results: completed responses, seconds, bytes including headers, latency in µs, and errors by kind."""

    requests: int
    duration_s: float
    bytes: int
    p50_us: int
    p99_us: int
    errors: dict[str, int]


HOW_TO_GET = "not installed (Debian and Ubuntu: apt-get install wrk; source: https://github.com/wg/wrk)"


def present() -> bool:
    """Whether wrk is installed."""
    return shutil.which("wrk") is not None


def command(port: int, path: str, seconds: int, connections: int, script: str = "report.lua") -> list[str]:
    """Build the command line. Raises RuntimeError if wrk is missing."""
    binary = shutil.which("wrk")
    if binary is None:
        raise RuntimeError(f"wrk: {HOW_TO_GET}")
    words = [binary, "-t1", f"-c{connections}", f"-d{seconds}s", "--timeout", "10s"]
    return [*words, "-s", str(LUA / script), f"http://127.0.0.1:{port}{path}"]


def surroundings() -> dict[str, Any]:
    """Return subprocess options that pin wrk to the client's core, capture its output and locate its scripts."""
    return {
        "stdout": subprocess.PIPE,
        "stderr": subprocess.PIPE,
        "text": True,
        "env": {**os.environ, "LOADTEST_LUA": str(LUA)},
        "preexec_fn": lambda: os.sched_setaffinity(0, {CLIENT_CORE}),
    }


def run(port: int, path: str, seconds: int, connections: int, script: str = "report.lua", **environ: str) -> WrkResult:
    """Load the port for `seconds`. Raises RuntimeError if wrk is missing or fails."""
    options = surroundings()
    options["env"].update(environ)
    result = subprocess.run(command(port, path, seconds, connections, script), check=False, **options)
    return counted(result.stdout, result.stderr)


def counted(output: str, stderr: str = "") -> WrkResult:
    """Parse wrk's output. Raises RuntimeError if it has no results."""
    line = next((line for line in output.splitlines() if line.startswith("JSON ")), "")
    if not line:
        raise RuntimeError(f"wrk failed: {output[-500:]}{stderr[-500:]}")
    parsed = json.loads(line[5:])
    errors = {kind: count for kind, count in parsed["errors"].items() if count}
    return WrkResult(parsed["requests"], parsed["duration_us"] / 1e6, parsed["bytes"], parsed["p50_us"], parsed["p99_us"], errors)
