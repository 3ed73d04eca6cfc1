"""An agent refuses the members of a release before the last, and says so. Run by `make compat`."""

import shutil
import sys

import pytest

from tests.compat.builds import CURRENT, Agent, Build, group_configs
from tests.harness.wait import wait_until

pytestmark = pytest.mark.slow
REFUSAL = "member-0 runs version 0.7.0, but this version works only beside 0.8 or later"


@pytest.fixture
def older(release, tmp_path):
    """The last release under an older version number, which is all that a member's admission depends on."""
    package = shutil.copytree(release.directory / "agent", tmp_path / "older/agent")
    source = package / "__init__.py"
    source.write_text(source.read_text().replace(release.version, "0.7.0"))
    return Build(sys.executable, package.parent)


def members(tmp_path, count):
    return [{section: config[section] for section in ("agent", "cluster")} for config in group_configs(tmp_path, count)]


def names(agent):
    return {row["name"] for row in agent.get("/cluster/members")}


def test_the_first_upgraded_agent_of_an_older_fleet_is_not_ready(older, tmp_path):
    old_config, new_config = members(tmp_path, 2)
    with Agent(older, old_config), Agent(CURRENT, new_config) as new:
        wait_until(lambda: REFUSAL in str(new.call("/readyz")), "the refusal")
        assert new.call("/readyz")[0] == 503
        assert REFUSAL in wait_until(lambda: new.event("cluster_membership_problem"), "the log line")["text"]
        assert names(new) == {"member-1"}


def test_a_fleet_keeps_serving_when_an_older_agent_joins(older, tmp_path):
    old_config, *configs = members(tmp_path, 3)
    with Agent(CURRENT, configs[0]) as first, Agent(CURRENT, configs[1]):
        wait_until(lambda: len(names(first)) == 2, "the fleet")
        with Agent(older, old_config):
            wait_until(lambda: REFUSAL in str(first.get("/cluster/health")), "the refusal")
            assert (first.call("/readyz")[0], names(first)) == (200, {"member-1", "member-2"})
