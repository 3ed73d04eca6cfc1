"""`make release-check` on a small repository whose targets only record that they ran."""

import os
import subprocess
import sys

import pytest

from tests.harness.agent import ROOT
from tests.release.stages import stages

TARGETS = ["site", "dist", "test-wheel", "test-wheel", "test-all", "compare-released", "test-released", "test-containers"]
MAKEFILE = f"""
{" ".join(set(TARGETS))}:
\t@echo $@ $(COMPILE) $(TESTS) $(ARGS) >> ran
\t@test $@ != "$(FAILING)"
"""
FILES = (
    "charts/pilotfish/Chart.yaml",
    "charts/pilotfish/values.yaml",
    "docker/Dockerfile",
    "agent/fleet/injector/patch.py",
    "agent/main.py",
)


@pytest.fixture
def root(tmp_path):
    (tmp_path / "Makefile").write_text(MAKEFILE)
    for name in FILES:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    commit = "git init --quiet && git add . && git -c user.name=test -c user.email=test@example.com commit --quiet --message release"
    subprocess.run(commit, shell=True, cwd=tmp_path, check=True)
    return tmp_path


def run(root, *arguments, **variables):
    """Return the exit code, and the words of each target that ran."""
    (root / "ran").write_text("")
    command = [sys.executable, "-m", "tests.release", "--since", "HEAD", *arguments]
    code = subprocess.call(command, cwd=root, env={**os.environ, "PYTHONPATH": str(ROOT), **variables})
    return code, [line.split() for line in (root / "ran").read_text().splitlines()]


def test_stages_run_in_order_until_one_fails(root):
    code, ran = run(root)
    assert (code, [words[0] for words in ran]) == (0, TARGETS)
    code, ran = run(root, FAILING="compare-released")
    assert (code, [words[0] for words in ran]) == (1, TARGETS[:6])


def test_the_environment_cannot_narrow_a_stage(root):
    assert run(root, "dist", COMPILE="0", ARGS="-k nothing") == (0, [["dist"]])


def test_an_unknown_stage_is_refused(root):
    assert run(root, "test-whale") == (2, [])


def test_failed_tests_can_be_repeated_alone(root):
    _, (words,) = run(root, "test-all", "--last-failed")
    assert "--last-failed" in words


@pytest.mark.parametrize(("changed", "is_whole"), list(zip(FILES, [False, True, True, True, False], strict=True)))
def test_all_container_tests_run_after_the_deployment_has_changed(root, changed, is_whole):
    (root / changed).write_text("changed")
    _, (words,) = run(root, "test-containers")
    assert words[1] == "dist"
    assert ("tests/across/containers" in words) == is_whole


def test_the_selected_tests_exist(root):
    paths = [path for steps in stages(root, "HEAD").values() for step in steps for path in step.tests]
    assert paths and all((ROOT / "tests" / path).exists() for path in paths)
