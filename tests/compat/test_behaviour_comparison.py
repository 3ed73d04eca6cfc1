"""The comparison of behaviour finds what changed between two releases. Run by `make compat`."""

import pytest

from tests.compat.behaviour.comparison import compare, scenarios
from tests.compat.builds import each_release, release_builds

pytestmark = [pytest.mark.slow, each_release("0.6.0", before="0.6.1")]


def differences_in_the_next_release(release, scenario):
    later = release_builds("0.7.0")[0]
    found = compare(scenario, scenarios(release.directory)[scenario], release, later, intended=[".*"])
    return {one.name.removeprefix(f"{scenario}: "): one for one in found}


def test_finds_that_auth_stopped_checking_local_callers(release):
    differences = differences_in_the_next_release(release, "guides/plugins.md#1 without auth.services")
    status = differences["egress web: claimed user: status"]
    assert (status.before, status.after) == ("401", "200")


def test_finds_that_an_omitted_turn_was_erased(release):
    differences = differences_in_the_next_release(release, "chat")
    assert differences.keys() == {"omit a turn, named chat: export", "omit a turn, unnamed chat: export"}
    assert all("replies short" in one.before and "replies short" not in one.after for one in differences.values())
