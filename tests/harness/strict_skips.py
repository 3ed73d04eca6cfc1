"""The pytest option ``--strict-skips``: a skipped test fails the run, so that a missing program cannot silently remove coverage."""

import re

import pytest

# Skips that installing a package cannot prevent.
EXPECTED = (
    r"_TRACES names the folder",  # public data sets, which are not in the repository
    r"^memory needs none$",  # the in-memory tier has no leases to renew
    r"^no IPv6 here$",
    r"^no (control group|quota of processor time):",  # containers mount cgroups read-only
    r"^Redis \S+ drops what a node has of slots",  # a limitation of some Redis versions
)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--strict-skips", action="store_true", help="fail on a skip that tests/harness/strict_skips.py does not expect")


def _fail_unexpected_skip(report: pytest.TestReport | pytest.CollectReport, config: pytest.Config) -> None:
    if report.skipped and not hasattr(report, "wasxfail") and config.getoption("strict_skips"):
        reason = report.longrepr[2].removeprefix("Skipped: ")
        if not any(re.search(pattern, reason) for pattern in EXPECTED):
            report.outcome = "failed"
            report.longrepr = f"unexpected skip: {reason}"


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item):
    report = yield
    _fail_unexpected_skip(report, item.config)
    return report


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report(collector: pytest.Collector):
    report = yield
    _fail_unexpected_skip(report, collector.config)
    return report
