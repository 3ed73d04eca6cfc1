"""`make release-check` on a small repository whose targets only record that they ran."""

import os
import subprocess
import sys

import pytest

from tests.harness.agent import ROOT
from tests.release.runner import REPORT, ReleaseCheck
from tests.release.stages import STAGES

UNIT, GUIDE, REUSE = "tests/unit/test_a.py", "tests/integration/test_guide.py", "tests/new/test_reuse.py"
PODS, IMAGES = "tests/kubernetes/test_pods.py", "tests/containers/test_images.py"
MAKEFILE = f"""
.PHONY: {" ".join(STAGES)}
{" ".join(STAGES)}:
\t@echo $(or $(TESTS),$@) >> .cache/ran
\t@echo $(filter-out $(FAILING),$(TESTS)) > {REPORT}
\t@$(if $(filter dist,$@),mkdir -p dist; echo wheel > dist/wheel)
\t@$(MEANWHILE)
\t@test -z "$(filter $(FAILING),$@ $(TESTS))"
"""
FILES = {
    "Makefile": MAKEFILE,
    ".gitignore": ".cache\ndist\n",
    "agent/main.py": "",
    "docs/guide.md": "",
    "docs/results.md": "",
    "loadtest/proxy.py": "",
    IMAGES: "",
    "tests/containers/node.sh": "",
    PODS: "",
    "tests/compat/test_formats.py": "",
    UNIT: "",
    GUIDE: "PAGE = 'docs/guide.md'",
    REUSE: "from tests.unit import test_a\nimport loadtest",
}
EVERYTHING = ["site", "dist", UNIT, "test-released", GUIDE, REUSE, PODS, IMAGES]


@pytest.fixture
def root(tmp_path):
    for name, text in FILES.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    subprocess.run(["git", "init", "--quiet"], cwd=tmp_path, check=True)
    return tmp_path


def run(root, stages=STAGES, paths=()):
    """Returns the result and the checks that ran."""
    release = ReleaseCheck(root, paths)
    (root / ".cache/ran").write_text("")
    return release.run(list(stages)), (root / ".cache/ran").read_text().split()


@pytest.mark.parametrize(
    ("changed", "repeated"),
    [
        ("docs/results.md", ["site"]),
        ("docs/guide.md", ["site", GUIDE]),
        (UNIT, ["site", UNIT, "test-released", REUSE]),
        ("loadtest/proxy.py", ["site", REUSE]),
        ("tests/containers/node.sh", ["site", IMAGES]),
        ("dist/wheel", ["dist"]),
        ("agent/main.py", EVERYTHING),
        ("agent/new.py", EVERYTHING),
    ],
)
def test_a_change_repeats_only_the_checks_that_it_affects(root, changed, repeated):
    assert run(root) == (True, EVERYTHING)
    (root / changed).write_text("# changed")
    assert run(root) == (True, repeated)
    assert run(root) == (True, [])


@pytest.mark.parametrize(("failing", "remaining"), [("dist", EVERYTHING[1:]), (GUIDE, [GUIDE, PODS, IMAGES])])
def test_a_failed_run_resumes(root, monkeypatch, failing, remaining):
    monkeypatch.setenv("FAILING", failing)
    assert run(root)[0] is False
    monkeypatch.delenv("FAILING")
    assert run(root) == (True, remaining)


def test_the_wheel_is_built_before_it_is_tested(root):
    assert run(root, ["test-wheel"]) == (True, ["dist", GUIDE, REUSE])


def test_modules_that_were_not_selected_stay_pending(root):
    assert run(root, ["test-wheel"], ("tests/new",)) == (True, ["dist", REUSE])
    assert run(root, ["test-wheel"]) == (True, [GUIDE])


def test_an_edit_during_a_stage_invalidates_its_pass(root, monkeypatch):
    monkeypatch.setenv("MEANWHILE", "echo pass > agent/main.py")
    assert run(root, ["test-all"]) == (False, [UNIT])
    (root / "agent/main.py").write_text("")
    assert ReleaseCheck(root).pending("test-all") == [UNIT]


def run_pytest(folder, *options):
    """Returns the exit status and the modules that were reported as passed."""
    plugins = ["-p", "xdist.plugin", "-p", "tests.release.passed_modules", "--passed-modules=passed"]
    environ = {**os.environ, "PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_ADDOPTS": ""}
    status = subprocess.call([sys.executable, "-m", "pytest", *plugins, *options], cwd=folder, env=environ)
    return status, (folder / "passed").read_text().split()


@pytest.mark.parametrize("workers", ["-n0", "-n1"])
def test_only_modules_that_passed_whole_are_reported(tmp_path, workers):
    endings = {"a_passes": "pass", "b_fails": "assert False", "c_skips": "pytest.skip('no server')", "d_stops": "pytest.exit('stop')"}
    for name, ending in endings.items():
        (tmp_path / f"test_{name}.py").write_text(f"import pytest\ndef test_first(): pass\ndef test_last(): {ending}")
    assert run_pytest(tmp_path, workers)[1] == ["test_a_passes.py"]


@pytest.mark.parametrize("workers", ["-n0", "-n1"])
def test_a_module_without_selected_tests_passes_unless_it_was_skipped(tmp_path, workers):
    (tmp_path / "test_left_out.py").write_text("def test_quick(): assert False")
    (tmp_path / "test_skipped.py").write_text("import pytest\npytest.importorskip('no_such_package')")
    status, passed = run_pytest(tmp_path, workers, "-m", "slow", "test_left_out.py", "test_skipped.py")
    assert (status, passed) == (0, ["test_left_out.py"])
