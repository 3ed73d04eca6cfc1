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


def unexpected_skip(report: pytest.TestReport | pytest.CollectReport) -> str | None:
    """A description, if the report is of such a skip."""
    if not report.skipped or hasattr(report, "wasxfail"):
        return None
    reason = report.longrepr[2].removeprefix("Skipped: ")
    is_expected = any(re.search(pattern, reason) for pattern in EXPECTED)
    return None if is_expected else f"unexpected skip: {reason}"


def _fail_unexpected_skip(report: pytest.TestReport | pytest.CollectReport, config: pytest.Config) -> None:
    if config.getoption("strict_skips") and (description := unexpected_skip(report)):
        report.outcome = "failed"
        report.longrepr = description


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
