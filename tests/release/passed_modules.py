"""The pytest option ``--passed-modules=FILE``, which lists the modules whose tests all passed."""

from collections import defaultdict
from pathlib import Path

import pytest

from tests.harness.strict_skips import unexpected_skip


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--passed-modules", type=Path, help="append each module to this file once all its tests have passed")


def pytest_configure(config: pytest.Config) -> None:
    if not hasattr(config, "workerinput"):
        config.pluginmanager.register(Recorder(config.getoption("passed_modules")))


class Recorder:
    def __init__(self, file: Path) -> None:
        self._file = file
        self._unfinished: dict[str, set[str]] = defaultdict(set)
        self._failed: set[str] = set()

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        self._expect([item.nodeid for item in session.items])

    def pytest_xdist_node_collection_finished(self, ids: list[str]) -> None:
        if not self._unfinished:  # every worker reports the same tests
            self._expect(ids)

    def _expect(self, tests: list[str]) -> None:
        for test in tests:
            self._unfinished[test.partition("::")[0]].add(test)

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if report.failed or unexpected_skip(report):
            self._failed.add(report.nodeid.partition("::")[0])

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        module = report.nodeid.partition("::")[0]
        if report.failed or unexpected_skip(report):
            self._failed.add(module)
        if report.when != "teardown" or module in self._failed:
            return
        self._unfinished[module].discard(report.nodeid)
        if not self._unfinished[module]:
            self._record(module)

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        """Record the named modules of which `-m` selected no test, so that they do not stay pending."""
        if session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
            session.exitstatus = pytest.ExitCode.OK
        if session.exitstatus != pytest.ExitCode.OK:
            return
        named = set(session.config.option.file_or_dir)
        for module in sorted(named - self._unfinished.keys() - self._failed):
            self._record(module)

    def _record(self, module: str) -> None:
        with self._file.open("a") as file:
            print(module, file=file)
