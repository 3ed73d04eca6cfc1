"""The pytest option ``--part``, which splits the quick suite by path, so that a run imports only its own modules."""

import re
from pathlib import Path

import pytest

TESTS = Path(__file__).resolve().parents[1]
FOLDERS = ("unit", "transcripts")
SIMULATIONS = {
    "unit/cache/test_adaptive.py",
    "unit/database/test_commit_interleavings.py",
    "unit/inference/test_placement.py",
    "unit/insights/test_anomalies.py",
    "unit/insights/test_failures.py",
    "unit/insights/test_recorded_memory.py",
    "unit/rollout/test_evidence.py",
    "unit/routing/test_simulation.py",
    "unit/scaling/test_simulator.py",
}
"""These modules in `FOLDERS` simulate or replay long runs, and so are in the rest."""
SCENARIOS = {
    "proxy": "integration/proxy/test_clients.py",
    "injection": "integration/kubernetes/test_injector.py",
    "plugins": "integration/plugins/test_bundled.py",
    "scrape": "integration/admin/test_admin.py",
    "manager": "integration/client/test_distributed.py",
    "character with memory": "integration/completions/test_completions.py",
}
"""One end-to-end module for each way to use the agent. With `FOLDERS`, these are the core; every other module is in the rest."""
ALL_SLOW = re.compile(r"^pytestmark = \[?pytest\.mark\.slow(,.*|\])?$", re.MULTILINE)


def part_of(module: Path) -> str:
    path = module.relative_to(TESTS)
    if path.as_posix() in SIMULATIONS:
        return "rest"
    is_core = path.parts[0] in FOLDERS or path.as_posix() in SCENARIOS.values()
    return "core" if is_core else "rest"


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--part", choices=("core", "rest"), help="run one part of the suite, unless paths or -k select the tests")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """None leaves the decision to pytest."""
    if not collection_path.match("test_*.py"):
        return None
    options = config.option
    has_own_selection = options.file_or_dir or options.keyword
    if options.part and not has_own_selection and part_of(collection_path) != options.part:
        return True
    if options.markexpr == "not slow" and ALL_SLOW.search(collection_path.read_text(encoding="utf-8")):
        return True
    return None
