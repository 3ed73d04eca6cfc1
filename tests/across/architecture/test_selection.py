"""`make test` and `make test-rest` together run each quick test once."""

import os
import shutil
import subprocess
import sys

import pytest

from tests.harness import selection
from tests.harness.selection import ALL_SLOW, SCENARIOS, TESTS


def test_every_way_in_has_a_quick_scenario():
    for module in SCENARIOS.values():
        assert not ALL_SLOW.search((TESTS / module).read_text()), module


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        (["--part=core"], ["unit"]),
        (["--part=rest"], ["new"]),
        (["--part=core", "new"], ["new"]),
        (["--part=core", "-k", "sample"], ["new", "unit"]),
    ],
)
def test_a_new_module_is_in_exactly_one_part(tmp_path, options, expected):
    for folder in ("unit", "new"):
        (tmp_path / folder).mkdir()
        (tmp_path / folder / f"test_{folder}.py").write_text("def test_sample(): pass")
    (tmp_path / "new/test_slow.py").write_text("raise RuntimeError('imported')\npytestmark = pytest.mark.slow")
    (tmp_path / "harness").mkdir()
    shutil.copy(selection.__file__, tmp_path / "harness")
    command = [sys.executable, "-m", "pytest", "-p", "harness.selection", "-q", "--collect-only", "-m", "not slow", *options]
    environ = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_ADDOPTS": ""}
    output = subprocess.check_output(command, cwd=tmp_path, env=environ, text=True)
    assert [line.partition("/")[0] for line in output.splitlines() if "::" in line] == expected
