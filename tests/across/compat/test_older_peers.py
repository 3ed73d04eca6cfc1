"""An agent refuses the members of a release before the last, and says so. Run by `make compat`."""

import json
import shutil
import subprocess
import sys

import pytest

from agent.features.cluster.feature import JOINING_S
from tests.across.compat.builds import CURRENT, Agent, Build, group_configs
from tests.harness.wait import BOUND_S, wait_until

pytestmark = pytest.mark.slow
REFUSAL = "member-0 runs version 0.8.0, but this version works only beside 0.9 or later"


@pytest.fixture
def older(release, tmp_path):
    """The last release under an older version number, which is all that a member's admission depends on."""
    package = shutil.copytree(release.directory / "agent", tmp_path / "older/agent")
    source = package / "__init__.py"
    source.write_text(source.read_text().replace(release.version, "0.8.0"))
    return Build(sys.executable, package.parent)


def members(tmp_path, count):
    return [{section: config[section] for section in ("agent", "cluster")} for config in group_configs(tmp_path, count)]


def start_agent(config, folder):
    file = folder / f"{config['agent']['id']}.yaml"
    file.write_text(json.dumps(config | {"listen": {"egress": "127.0.0.1:0", "admin": "127.0.0.1:0"}, "drain": {"delay": "0s"}}))
    command = [sys.executable, "-m", "agent", "agent", "--config", file]
    return subprocess.Popen(command, cwd=CURRENT.directory, env=CURRENT.environ, stderr=subprocess.PIPE, text=True)


def names(agent):
    return {row["name"] for row in agent.get("/cluster/members")}


def test_upgraded_agents_that_join_an_older_fleet_exit(older, tmp_path):
    old_config, *configs = members(tmp_path, 3)
    with Agent(older, old_config):
        joiners = [start_agent(config, tmp_path) for config in configs]
        for joiner in joiners:
            _, log = joiner.communicate(timeout=BOUND_S)
            assert (joiner.returncode, REFUSAL in log) == (2, True)


def test_a_fleet_keeps_serving_when_an_older_agent_joins(older, tmp_path):
    old_config, config = members(tmp_path, 2)
    with Agent(CURRENT, config) as agent:
        joined_at = agent.get("/status")["uptime_s"] + JOINING_S
        wait_until(lambda: agent.get("/status")["uptime_s"] > joined_at, "the agent to have joined", interval_s=0.5)
        with Agent(older, old_config):
            assert REFUSAL in wait_until(lambda: agent.event("member_refused"), "the log line")["text"]
            assert (agent.call("/readyz")[0], names(agent)) == (200, {"member-1"})
