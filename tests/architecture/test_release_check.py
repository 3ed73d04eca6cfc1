"""`make release-check` on a small repository whose targets only record that they ran."""

import os
import subprocess
import sys

import pytest

from tests.harness.agent import ROOT
from tests.release.runner import REPORT, ReleaseCheck
from tests.release.stages import STAGES

UNIT, GUIDE, REUSE = "tests/unit/test_a.py", "tests/integration/test_guide.py", "tests/new/test_reuse.py"
IMAGES = "tests/containers/test_images.py"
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
    "tests/kubernetes/test_pods.py": "",
    UNIT: "",
    GUIDE: "PAGE = 'docs/guide.md'",
    REUSE: "from tests.unit import test_a\nimport loadtest",
}
EVERYTHING = ["static", "site", "dist", UNIT, "test-released", GUIDE, REUSE, "test-kubernetes", IMAGES]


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
        ("docs/results.md", ["static", "site", "test-released"]),
        ("docs/guide.md", ["static", "site", "test-released", GUIDE]),
        (UNIT, ["static", "site", UNIT, "test-released", REUSE]),
        ("loadtest/proxy.py", ["static", "site", REUSE]),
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


@pytest.mark.parametrize(("failing", "remaining"), [("dist", EVERYTHING[2:]), (GUIDE, [GUIDE, "test-kubernetes", IMAGES])])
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


@pytest.mark.parametrize("workers", ["-n0", "-n1"])
def test_only_modules_that_passed_whole_are_reported(tmp_path, workers):
    endings = {"a_passes": "pass", "b_fails": "assert False", "c_skips": "pytest.skip('no server')", "d_stops": "pytest.exit('stop')"}
    for name, ending in endings.items():
        (tmp_path / f"test_{name}.py").write_text(f"import pytest\ndef test_first(): pass\ndef test_last(): {ending}")
    plugins = ["-p", "xdist.plugin", "-p", "tests.release.passed_modules"]
    environ = {**os.environ, "PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_ADDOPTS": ""}
    subprocess.run([sys.executable, "-m", "pytest", *plugins, workers, "--passed-modules=passed"], cwd=tmp_path, env=environ, check=False)
    assert (tmp_path / "passed").read_text() == "test_a_passes.py\n"
