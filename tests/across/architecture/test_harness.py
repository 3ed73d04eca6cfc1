"""A missing program skips a test, except under ``--strict-skips``; every make target has a help line."""

import os
import re
import subprocess
import sys

import pytest

from tests.harness.programs import ROOT

SAMPLE = """
import pytest
from tests.harness.programs import require_program

def test_present(): assert require_program("sh").endswith("/sh")
def test_missing(): require_program("no-such-program")
def test_expected(): pytest.skip("no IPv6 here")
@pytest.mark.skipif(True, reason="needs root")
def test_marked(): pass
@pytest.mark.xfail
def test_known_failure(): assert False
"""


@pytest.mark.parametrize(
    ("options", "code", "summary"),
    [([], 0, "1 passed, 4 skipped, 1 xfailed"), (["--strict-skips"], 1, "1 failed, 1 passed, 1 skipped, 1 xfailed, 2 errors")],
)
def test_unexpected_skips_fail_only_when_strict(tmp_path, options, code, summary):
    (tmp_path / "test_sample.py").write_text(SAMPLE)
    (tmp_path / "test_module.py").write_text("import pytest; pytest.importorskip('no_such_module')")
    command = [sys.executable, "-m", "pytest", "-ra", "-p", "tests.harness.strict_skips", "--continue-on-collection-errors", *options]
    environ = {**os.environ, "PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_ADDOPTS": ""}
    done = subprocess.run(command, cwd=tmp_path, env=environ, capture_output=True, text=True, check=False)
    assert done.returncode == code and summary in done.stdout, done.stdout
    assert "no-such-program is not installed" in done.stdout


def test_make_help_lists_every_target():
    targets = re.findall(r"^([a-z][a-z0-9-]*):", (ROOT / "Makefile").read_text(), re.MULTILINE)
    shown = subprocess.run(["make", "help"], cwd=ROOT, capture_output=True, text=True, check=True).stdout
    assert set(re.findall(r"^  (\S+)", shown, re.MULTILINE)) == {*targets, "test-SUBSYSTEM"}
