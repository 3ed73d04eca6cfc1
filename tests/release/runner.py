"""Runs the checks that have not yet passed with their present inputs."""

import hashlib
import json
import os
import subprocess
import time
from pathlib import Path

from tests.release.inputs import Checkout
from tests.release.stages import MARKERS, STAGES, checks_of

STATE = Path(".cache/release-check")
REPORT = STATE / "passed-modules.txt"
PYTEST_OPTIONS = f"--durations=40 -p tests.harness.strict_skips -p tests.release.passed_modules --passed-modules={REPORT}"
OVERRIDES = ("MAKEFLAGS", "ARGS", "TESTS", "COMPILE", "PYTHONPATH", "PYTEST_ADDOPTS", "PILOTFISH_OPTIMIZE", "PILOTFISH_NATIVE")
"""These variables could make a stage pass with fewer tests, or on another build."""


class ReleaseCheck:
    """If `paths` are given, a stage that runs by module runs only the modules under them."""

    def __init__(self, root: Path, paths: tuple[str, ...] = ()) -> None:
        self._root = root
        self._paths = paths
        self._file = root / STATE / "passes.json"
        self._file.parent.mkdir(parents=True, exist_ok=True)
        self._passes: dict[str, str] = json.loads(self._file.read_text()) if self._file.exists() else {}
        self._checkout = Checkout(root)

    def pending(self, stage: str) -> list[str]:
        checks = [check for check, digest in self._checks(stage).items() if self._passes.get(check) != digest]
        if self._is_partial(stage):
            return [module for module in checks if module.startswith(self._paths)]
        return checks

    def run(self, stages: list[str]) -> bool:
        """Stops at the first stage that fails."""
        if "test-wheel" in stages:
            stages = [*stages, "dist"]
        return all(self._run_stage(stage) for stage in STAGES if stage in stages)

    def _is_partial(self, stage: str) -> bool:
        return bool(self._paths) and stage in MARKERS

    def _checks(self, stage: str) -> dict[str, str]:
        checks = checks_of(stage, self._checkout)
        if stage == "dist":  # the pass holds only while the packages are the ones that it built
            packages = b"".join(path.read_bytes() for path in sorted(self._root.glob("dist/*")))
            checks[stage] += hashlib.sha256(packages).hexdigest()
        return checks

    def _run_stage(self, stage: str) -> bool:
        pending = self.pending(stage)
        label = f"the selected part of {stage}" if self._is_partial(stage) else stage
        if not pending:
            print(f"release-check: nothing is pending in {label}", flush=True)
            return True
        started = time.monotonic()
        succeeded, passed = self._make(stage, pending)
        minutes = (time.monotonic() - started) / 60
        print(f"release-check: {label} {'passed' if succeeded else 'failed'} in {minutes:.1f} minutes", flush=True)

        before = checks_of(stage, self._checkout)
        after = checks_of(stage, Checkout(self._root))
        self._remember(stage, [check for check in passed if before[check] == after.get(check)])
        if before != after:
            print(f"release-check: the inputs of {stage} changed meanwhile; run it again", flush=True)
        return succeeded and before == after

    def _make(self, stage: str, checks: list[str]) -> tuple[bool, list[str]]:
        """Returns whether the target succeeded, and the checks that passed."""
        environ = {name: value for name, value in os.environ.items() if name not in OVERRIDES}
        report = self._root / REPORT
        report.write_text("")
        command = ["make", stage]
        if stage in MARKERS:
            command.append(f"TESTS={' '.join(checks)}")
            command.append(f"ARGS=-m '{MARKERS[stage]}' {PYTEST_OPTIONS}")
        try:
            succeeded = subprocess.call(command, cwd=self._root, env=environ) == 0
        except KeyboardInterrupt:
            succeeded = False  # the modules that have finished still count
        if stage in MARKERS:
            return succeeded, report.read_text().split()
        return succeeded, checks if succeeded else []

    def _remember(self, stage: str, passed: list[str]) -> None:
        digests = self._checks(stage)
        self._passes |= {check: digests[check] for check in passed}
        draft = self._file.with_suffix(".new")
        draft.write_text(json.dumps(self._passes, indent=1))
        draft.replace(self._file)
