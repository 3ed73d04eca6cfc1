"""Run the release checks, and stop at the first stage that fails."""

import argparse
import os
import shlex
import subprocess
import sys
import time
from pathlib import Path

from tests.release.stages import Step, stages

OVERRIDES = ("MAKEFLAGS", "ARGS", "TESTS", "COMPILE", "RELEASE", "PYTHONPATH", "PYTEST_ADDOPTS", "PILOTFISH_OPTIMIZE", "PILOTFISH_NATIVE")
"""These variables could make a stage pass with fewer tests, or on another build."""


def command_of(step: Step, *, last_failed: bool) -> list[str]:
    command = ["make", step.target, *step.variables]
    if step.tests:
        options = ["-m", step.markers, "--durations=20", "--strict-skips"]
        if last_failed:
            options.append("--last-failed")
        paths = [f"tests/{path}" for path in step.tests]
        command += [f"TESTS={shlex.join(paths)}", f"ARGS={shlex.join(options)}"]
    return command


def run_stage(name: str, commands: list[list[str]]) -> bool:
    environ = {variable: value for variable, value in os.environ.items() if variable not in OVERRIDES}
    started = time.monotonic()
    has_passed = all(subprocess.call(command, env=environ) == 0 for command in commands)
    minutes = (time.monotonic() - started) / 60
    print(f"release-check: {name} {'passed' if has_passed else 'failed'} in {minutes:.1f} minutes", flush=True)
    return has_passed


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.release", description=__doc__)
    parser.add_argument("stages", nargs="*", help="the stages to run (default: all)")
    parser.add_argument("--since", required=True, metavar="COMMIT", help="the last release")
    parser.add_argument("--list", action="store_true", help="print the commands, and run nothing")
    parser.add_argument("--last-failed", action="store_true", help="of a stage with failed tests, repeat only those")
    arguments = parser.parse_args()
    known = stages(Path.cwd(), arguments.since)
    if unknown := set(arguments.stages) - set(known):
        parser.error(f"unknown stage {min(unknown)!r}, expected one of {', '.join(known)}")
    for name, steps in known.items():
        if arguments.stages and name not in arguments.stages:
            continue
        commands = [command_of(step, last_failed=arguments.last_failed) for step in steps]
        if arguments.list:
            print(*map(shlex.join, commands), sep="\n")
        elif not run_stage(name, commands):
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
