"""The tests mirror the subsystems, and some make target runs each of them."""

import subprocess

import pytest

from tests.conftest import ALL_SLOW
from tests.harness.agent import ROOT
from tests.mutation.areas import AREAS
from tests.release.stages import FOLDERS

TESTS = ROOT / "tests"


def test_every_test_is_in_a_folder_of_the_release_check():
    modules = [path.relative_to(TESTS) for path in TESTS.glob("*/**/test_*.py") if "node_modules" not in path.parts]
    assert {module.parts[0] for module in modules} == set(FOLDERS)
    assert not list(TESTS.glob("test_*.py"))


@pytest.mark.parametrize("folder", FOLDERS)
def test_a_target_runs_the_whole_folder(folder):
    planned = subprocess.check_output(
        ["make", "--no-print-directory", "--dry-run", "--old-file=test-tools-slow", f"test-{folder}", "ARGS="], cwd=ROOT, text=True
    )
    command = planned.strip().splitlines()[-1]
    assert command.endswith(f" tests/{folder}") and "slow" not in command
    assert folder == "across" or (ROOT / "agent" / folder).is_dir()


def test_the_smoke_tests_are_quick():
    modules = list(TESTS.glob("*/integration/*/test_smoke_*.py"))
    assert modules and not [module for module in modules if ALL_SLOW.search(module.read_text())]


def test_the_mutation_areas_exist():
    for area in AREAS.values():
        assert [pattern for pattern in area.sources if not list(ROOT.glob(f"agent/{pattern}"))] == []
        assert [path for path in area.tests if not (TESTS / path).exists()] == []
