"""The `pilotfish` package and its `agent.client` alias."""

import importlib
import json
import pickle
import sys
import tomllib

import yaml

import agent.client
import pilotfish
from tests.compat.builds import CURRENT, Build
from tests.harness.agent import ROOT


def test_old_import_paths_give_the_same_objects():
    assert all(getattr(agent.client, name) is getattr(pilotfish, name) for name in pilotfish.__all__)
    stubs = list((ROOT / "agent/client").glob("*.pyi"))
    assert len(stubs) == 20
    for stub in stubs:
        declared = stub.read_text().split()[1]
        assert importlib.import_module(f"agent.client.{stub.stem}") is importlib.import_module(declared)


def test_pickles_keep_the_released_class_path():
    written = agent.client.Written(7, 1)
    assert b"agent.client.types" in pickle.dumps(written)
    assert pickle.loads(pickle.dumps(written)) == written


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
