"""The `pilotfish` package."""

import json
import sys
import tomllib

import yaml

import agent
from tests.across.compat.builds import CURRENT, Build
from tests.harness.agent import ROOT


def test_application_may_have_its_own_agent_module(tmp_path):
    (tmp_path / "agent.py").write_text("from pilotfish import AsyncSidecar, Sidecar")
    application = Build(sys.executable, tmp_path, CURRENT.import_path)
    assert application.run("-c", "import agent; print(agent.Sidecar.__module__)") == "pilotfish.sync\n"


def test_versions_agree():
    sdk = tomllib.loads((ROOT / "sdk/pyproject.toml").read_text())["project"]
    chart = yaml.safe_load((ROOT / "charts/pilotfish/Chart.yaml").read_text())
    npm = json.loads((ROOT / "sdk/typescript/package.json").read_text())
    assert sdk["version"] == npm["version"] == chart["version"] == chart["appVersion"] == agent.__version__
    assert f"## {agent.__version__}" in (ROOT / "CHANGELOG.md").read_text()
