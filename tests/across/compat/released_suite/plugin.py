"""A pytest plugin for a release's tests. They keep the release's SDK and harness, but start the working tree's agent.

It takes the upgrade page's steps for them, so that a test checks the rest of its behaviour instead of stopping at a known break.
"""

import base64
import os
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
import yaml

from agent import __version__ as released_version
from pilotfish.documents import Documents
from tests.harness.agent import AgentProcess
from tests.harness.cluster import mesh
from tests.harness.consensus.group import Group

CHECKOUT = Path(os.environ["CURRENT_CHECKOUT"])
EXPECTED_FAILURES = CHECKOUT / "tests/across/compat/released_suite/expected_failures.toml"
RACING = {"test_session_recovers_after_a_failover_that_loses_a_write"}
"""Not run. It reads before the owner can notice a fast failover; the working tree's test of that name waits for it."""


def upgrade_configuration(agent):
    config = yaml.safe_load(agent.path.read_text())
    documents = config.get("documents", {})
    if "bootstrap" not in documents and "personas" not in documents:
        return
    documents.pop("bootstrap", None)
    chat = documents.pop("personas", {})
    chat.pop("erasure_fence", None)
    if chat:
        config["chat"] = chat | config.get("chat", {})
    agent.path.write_text(yaml.safe_dump(config))


async def upgraded_request(documents, method, path, query, body=None, *, send=Documents.request, **options):
    """Say what a call without a user meant in the release: a memory is lore, and a list covers every user."""
    if path.startswith("/v1/personas/"):
        action = (method, path.rpartition("/")[2])
        if action == ("POST", "memories") and "user" not in body:
            query = {**query, "lore": "true"}
        elif action == ("GET", "conversations") and not (query.get("user") or query.get("prefix")):
            query = {**query, "all_users": "true"}
    return await send(documents, method, path, query, body, **options)


def status_with_former_names(group, name, *, read=Group.status):
    status = read(group, name)
    status["fresh_s"] = status["staleness_s"]
    for member in status["members"]:
        member["becomes"] = member["pending_role"]
    return status


def start_current_agent(agent, arguments):
    upgrade_configuration(agent)
    import_path = [str(CHECKOUT), str(CHECKOUT / "sdk"), *filter(None, [agent.environ.get("PYTHONPATH")])]
    environ = {**os.environ, **agent.environ, "PYTHONPATH": os.pathsep.join(import_path)}
    command = [*agent.wrapper, sys.executable, "-m", *arguments]
    return subprocess.Popen(command, cwd=CHECKOUT, env=environ, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True)


def pytest_configure():
    assert callable(AgentProcess._begin)
    AgentProcess._begin = start_current_agent
    Documents.request = upgraded_request
    Group.status = status_with_former_names
    mesh.KEY = base64.b64encode(b"a key that no manual has printed").decode()


def pytest_collection_modifyitems(items):
    """An expected failure that passes fails the run, so the list stays true."""
    items[:] = [item for item in items if item.name not in RACING]
    expected = tomllib.loads(EXPECTED_FAILURES.read_text(encoding="utf-8")).get(released_version, {})
    for item in items:
        module = item.path.relative_to(item.config.rootpath / "tests")
        if reason := expected.get(f"{module}::{item.name}") or expected.get(f"{module}::{item.originalname}"):
            item.add_marker(pytest.mark.xfail(reason=reason, strict=True))
