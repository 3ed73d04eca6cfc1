"""Imports take most of an agent's CPU time until it is ready, so a role imports only what it runs."""

import ast
import re
import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest

import pilotfish
from agent.features.documents.extensions import EXTENSIONS
from tests.harness.agent import ROOT, AgentProcess
from tests.harness.cluster.mesh import KEY
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Upstream, response

FREE = "127.0.0.1:0"
DEFAULT = {"egress": {"unmatched": "pass"}, "listen": {"health": FREE}, "discovery": {"server": "http://127.0.0.1:1"}}
PLATFORM = {
    **DEFAULT,
    "access": {"anonymous": "viewer"},
    "api": {"listen": FREE},
    "cluster": {"name": "roles", "bind": FREE, "keys": [KEY], "peers": {"bind": FREE}},
    "consensus": {"role": "client", "bind": FREE},
    "control": {},
    "documents": {"role": "client", "bind": FREE},
    "insights": {},
    "objects": {},
}
NOT_IN_PLATFORM = (
    *("numpy", "pycrdt", "prometheus_client", "redis", "rich", "sqlite3", "importlib.metadata"),
    *("pilotfish.aio", "pilotfish.sync", "pilotfish.types"),
    *("agent.consensus.raft.core", "agent.consensus.pbft.core", "agent.consensus.pbft.normal_case", "agent.consensus.wal.store"),
    *("agent.documents.api.documents", "agent.documents.upkeep", "agent.features.documents.extensions"),
    *("agent.roleplay.chat.handlers", "agent.roleplay.chat.indexes", "agent.roleplay.chat.migrations"),
    *("agent.roleplay.browser.gateway", "agent.roleplay.chat.completions", "agent.roleplay.chat.memory_page"),
    *("agent.fleet.coordinator.api", "agent.fleet.coordinator.timeseries.reader", "agent.fleet.kubernetes.probes"),
)
NOT_IN_DEFAULT = (
    *NOT_IN_PLATFORM,
    *("cryptography", "psutil", "pilotfish", "agent.cluster.node", "agent.consensus.service", "agent.documents.api"),
    *("agent.fleet.control.client", "agent.fleet.control.core.messages", "agent.runtime.api.server"),
)
IMPORT = re.compile(r"import '([\w.]+)' #")


def imported(lines):
    return {match[1] for line in lines if (match := IMPORT.match(line))}


@pytest.mark.parametrize(("config", "unused"), [(DEFAULT, NOT_IN_DEFAULT), (PLATFORM, NOT_IN_PLATFORM)], ids=["default", "platform"])
def test_a_sidecar_imports_what_it_runs_before_it_is_ready(config, unused):
    with Upstream(lambda request: response()) as upstream:
        services = {"shop": {"hosts": ["shop"], "endpoints": [upstream.address]}}
        with AgentProcess({**config, "services": services}, environ={"PYTHONVERBOSE": "1"}) as agent, RawClient(agent.egress) as client:
            assert client.get("http://shop/").status == 200
            assert agent.call("/healthz")[0] == 200
    ready_at = next(number for number, line in enumerate(agent.stderr) if '"event":"ready"' in line.replace(" ", ""))
    at_start, later = imported(agent.stderr[:ready_at]), imported(agent.stderr[ready_at:])
    assert "agent.app.agent" in at_start
    assert at_start.intersection(unused) == set()
    assert {name for name in later if name.startswith(("agent.", "pilotfish"))} == set()


def test_the_extensions_that_a_client_lacks_do_not_route():
    assert [extension for extension in EXTENSIONS if extension.layouts or extension.watchers] == []


def test_the_sdk_exports_what_it_shows_to_type_checkers():
    tree = ast.parse(Path(pilotfish.__file__).read_text())
    imports = [node for node in ast.walk(tree) if isinstance(node, ast.ImportFrom) and node.module.startswith("pilotfish.")]
    declared = {alias.name: getattr(import_module(node.module), alias.name) for node in imports for alias in node.names}
    assert declared == {name: getattr(pilotfish, name) for name in pilotfish.__all__}
    assert not hasattr(pilotfish, "Sidecars")


def test_the_sdks_modules_are_its_attributes():
    script = "import pilotfish; assert 'Sidecar' in dir(pilotfish); assert pilotfish.errors.NotFound is pilotfish.NotFound"
    subprocess.run([sys.executable, "-c", script], cwd=ROOT / "sdk", check=True, timeout=120)
