"""Suite-wide settings. See CONTRIBUTING.md."""

import compileall
import fcntl
import gc
import re
import signal
from collections import Counter
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

from tests.harness.agent import ROOT
from tests.harness.budget import FULL, examples

pytest_plugins = ["tests.harness.strict_skips"]
# Collected only when named, by `make test-kubernetes` and `make test-containers`.
collect_ignore = ["across/kubernetes", "across/containers"]
ALL_SLOW = re.compile(r"^pytestmark = \[?pytest\.mark\.slow(,.*|\])?$", re.MULTILINE)

# No deadlines: a busy machine must not fail a property.
settings.register_profile("search", deadline=None, suppress_health_check=[HealthCheck.too_slow], max_examples=examples(100))
# The default profile generates the same examples on every run; the search profile looks for new ones.
settings.register_profile("pilotfish", settings.get_profile("search"), derandomize=True)
settings.load_profile("pilotfish")
# A background job and its children inherit an ignored SIGINT, but some tests send that signal.
signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_configure(config: pytest.Config) -> None:
    """Write the product's bytecode before the workers start, so that no agent under test has to compile it."""
    if config.getoption("numprocesses", None) and not hasattr(config, "workerinput"):
        for package in ("agent", "sdk/pilotfish", "plugins", "loadtest"):
            compileall.compile_dir(ROOT / package, quiet=2, workers=0)


@pytest.fixture(scope="session", autouse=True)
def _data_home(tmp_path_factory):
    """Keeps the data of the manager's private agents out of the developer's home folder."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_DATA_HOME", str(tmp_path_factory.getbasetemp() / "data-home"))
        yield


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Spare the quick suite the import of modules that have only slow tests. None leaves the decision to pytest."""
    if config.option.markexpr != "not slow" or not collection_path.match("test_*.py"):
        return None
    return True if ALL_SLOW.search(collection_path.read_text(encoding="utf-8")) else None


def pytest_sessionstart() -> None:
    """Keep Hypothesis from mixing the constants of all imported modules into the quick suite's examples.

    Finding them is slow, and makes a test's examples depend on the tests beside it. Hypothesis has no public switch for this.
    """
    if settings.default.derandomize and not FULL:
        pytest.MonkeyPatch().setattr("hypothesis.internal.conjecture.providers.is_local_module_file", lambda path: False)


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """Import the tests without garbage collection, and exclude them from later ones, whose pauses could exceed a timeout under test."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.enable()


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector: pytest.Collector):
    """Let one worker at a time import a test module. In a fresh checkout, the first writes the bytecode and the others load it."""
    if not isinstance(collector, pytest.Module):
        return (yield)
    with collector.path.open() as source:
        fcntl.flock(source, fcntl.LOCK_EX)
        return (yield)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Run each module on one worker, so that its servers start once and its tests run in a repeatable order.

    A slow test that shares no fixture may run on any worker.
    """
    for item in items:
        is_independent = item.get_closest_marker("slow") is not None and not _shares_a_fixture(item)
        if item.get_closest_marker("xdist_group") is None and not is_independent:
            item.add_marker(pytest.mark.xdist_group(f"{item.path.parent.name}.{item.path.stem.removeprefix('test_')}"))
    if FULL:
        _start_long_modules_first(items)


def _shares_a_fixture(item: pytest.Item) -> bool:
    definitions = item._fixtureinfo.name2fixturedefs.values()  # pytest has no public way to ask before a test runs
    return any(overrides[-1].scope in ("class", "module", "package") for overrides in definitions)


def _start_long_modules_first(items: list[pytest.Item]) -> None:
    """Otherwise one worker ends the run alone. A module counts as long if it has slow tests, and the longer its timeout is."""
    lengths: Counter[Path] = Counter()
    for item in items:
        if item.get_closest_marker("slow"):
            timeout = item.get_closest_marker("timeout")
            lengths[item.path] = max(lengths[item.path], timeout.args[0] if timeout else 1)
    items.sort(key=lambda item: -lengths[item.path])
