"""Run the stages of the release check that have not yet passed on this source, and stop at the first that fails."""

import argparse
import hashlib
import os
import shlex
import subprocess
import sys
import time
from pathlib import Path

from tests.release.stages import STAGES

OVERRIDES = (
    "MAKEFLAGS",
    "ARGS",
    "TESTS",
    "BUILD",
    "COMPILE",
    "RELEASE",
    "PYTHONPATH",
    "PYTEST_ADDOPTS",
    "PILOTFISH_OPTIMIZE",
    "PILOTFISH_NATIVE",
)
"""These variables could make a stage pass with fewer tests, or on another build."""
RECORDS = Path(".cache/release-check")
"""Holds a folder for each state of the source, with a file for each stage that has passed on it."""


def source_state() -> str:
    """A hash of the working tree's files, including uncommitted and new ones."""
    listed = subprocess.check_output(["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"], text=True)
    digest = hashlib.sha256()
    for name in sorted(listed.split("\0")):
        if Path(name).is_file():
            digest.update(name.encode() + hashlib.sha256(Path(name).read_bytes()).digest())
    return digest.hexdigest()[:16]


def command_of(stage: str) -> list[str]:
    return ["make", stage, *STAGES[stage].variables]


def run_stage(stage: str) -> bool:
    environ = {variable: value for variable, value in os.environ.items() if variable not in OVERRIDES}
    started = time.monotonic()
    has_passed = subprocess.call(command_of(stage), env=environ) == 0
    minutes = (time.monotonic() - started) / 60
    print(f"release-check: {stage} {'passed' if has_passed else 'failed'} in {minutes:.1f} minutes", flush=True)
    return has_passed


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.release", description=__doc__)
    parser.add_argument("stages", nargs="*", help="run these stages, also if they have passed")
    parser.add_argument("--list", action="store_true", help="print the commands, and run nothing")
    arguments = parser.parse_args()
    if unknown := set(arguments.stages) - set(STAGES):
        parser.error(f"unknown stage {min(unknown)!r}, expected one of {', '.join(STAGES)}")
    passed = RECORDS / source_state()

    def remaining() -> list[str]:
        return [stage for stage in STAGES if not (passed / stage).exists()]

    for stage in arguments.stages or remaining():
        if arguments.list:
            print(shlex.join(command_of(stage)))
            continue
        if STAGES[stage].needs_wheel and "dist" in remaining():
            parser.error(f"{stage} tests the wheel, so run the stage dist on this source first")
        (passed / stage).unlink(missing_ok=True)
        if not run_stage(stage):
            return 1
        passed.mkdir(parents=True, exist_ok=True)
        (passed / stage).touch()
    print(f"release-check: stages left on this source: {', '.join(remaining()) or 'none'}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
