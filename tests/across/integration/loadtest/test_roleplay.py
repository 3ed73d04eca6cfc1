"""The role-play load test."""

import pytest
import uvloop

from loadtest.roleplay.__main__ import main
from loadtest.roleplay.editors import running_editors
from loadtest.roleplay.workload import Activity
from tests.harness.agent import build_directory


def test_failed_operations_are_counted_apart():
    async def operation(number):
        return 1 / (number % 5)

    activity = Activity("divisions", 1000, operation)
    uvloop.run(activity.run(0.01))
    assert (len(activity.latencies_s), activity.errors.total()) == (8, 2)


@pytest.mark.slow
def test_both_sizes_complete_and_replicate(capsys):
    assert main(["--users", "5", "--seconds", "1", "--build", str(build_directory())]) == 0
    output = capsys.readouterr().out
    assert "cached reads: 50 at" in output and "cached reads: 500 at" in output
    assert output.count("both regions agree") == 2


@pytest.mark.slow
def test_every_feature_works_together(capsys):
    main(["--soak", "--users", "5", "--seconds", "2", "--build", str(build_directory())])
    report = capsys.readouterr().out
    assert [line.partition("errors: ")[2] for line in report.splitlines() if "errors: " in line] == ["0"] * 14, report


@pytest.mark.slow
def test_purges_and_locks_hold_through_a_rolling_update():
    async def run():
        async with running_editors(build_directory()) as editors:
            await editors.rolling_update()
        return editors

    editors = uvloop.run(run())
    assert not editors.problems(), editors.counts
