"""`make release-check` on a small repository whose targets only record that they ran."""

import os
import subprocess
import sys

import pytest

from tests.harness.agent import ROOT
from tests.release.stages import STAGES

TARGETS = list(STAGES)
MAKEFILE = f"""
{" ".join(TARGETS)}:
\t@echo $@ $(COMPILE) $(TESTS) $(ARGS) >> ran
\t@test $@ != "$(FAILING)"
"""


@pytest.fixture
def root(tmp_path):
    (tmp_path / "Makefile").write_text(MAKEFILE)
    (tmp_path / ".gitignore").write_text("ran\n.cache/\n")
    subprocess.run(["git", "init", "--quiet"], cwd=tmp_path, check=True)
    return tmp_path


def run(root, *arguments, **variables):
    """Return the exit code, and the words of each target that ran."""
    (root / "ran").write_text("")
    command = [sys.executable, "-m", "tests.release", *arguments]
    code = subprocess.call(command, cwd=root, env={**os.environ, "PYTHONPATH": str(ROOT), **variables})
    return code, [line.split() for line in (root / "ran").read_text().splitlines()]


def run_targets(root, *arguments, **variables):
    code, ran = run(root, *arguments, **variables)
    return code, [words[0] for words in ran]


def test_the_check_resumes_at_the_stage_that_failed(root):
    failing = TARGETS.index("test-cluster")
    assert run_targets(root, FAILING="test-cluster") == (1, TARGETS[: failing + 1])
    assert run_targets(root) == (0, TARGETS[failing:])
    assert run_targets(root) == (0, [])


def test_a_changed_source_runs_every_stage_again(root):
    assert run_targets(root) == (0, TARGETS)
    (root / "main.py").write_text("changed")
    assert run_targets(root) == (0, TARGETS)


def test_a_stage_that_fails_when_repeated_no_longer_counts(root):
    run(root)
    assert run_targets(root, "site", FAILING="site") == (1, ["site"])
    assert run_targets(root) == (0, ["site"])


def test_no_stage_tests_the_wheel_of_another_source(root):
    assert run_targets(root, "test-cache") == (2, [])
    assert run_targets(root, "dist", "test-cache") == (0, ["dist", "test-cache"])


def test_the_environment_cannot_narrow_a_stage(root):
    assert run(root, "dist", COMPILE="0", ARGS="-k nothing") == (0, [["dist"]])


def test_an_unknown_stage_is_refused(root):
    assert run(root, "test-whale") == (2, [])


def test_every_stage_is_a_target_of_the_makefile():
    subprocess.run(
        ["make", "--dry-run", "--old-file=test-tools", "--old-file=test-tools-slow", *TARGETS], cwd=ROOT, capture_output=True, check=True
    )
