"""A pytest plugin for a release's tests. They keep the release's SDK and harness, but start the working tree's agent.

Take the upgrade page's steps for them here, so that a test checks the rest of its behaviour instead of stopping at a known break.
"""

import os
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from agent import __version__ as released_version
from tests.harness.agent import AgentProcess

CHECKOUT = Path(os.environ["CURRENT_CHECKOUT"])
EXPECTED_FAILURES = CHECKOUT / "tests/across/compat/released_suite/expected_failures.toml"


def start_current_agent(agent, arguments):
    import_path = [str(CHECKOUT), str(CHECKOUT / "sdk"), *filter(None, [agent.environ.get("PYTHONPATH")])]
    environ = {**os.environ, **agent.environ, "PYTHONPATH": os.pathsep.join(import_path)}
    command = [*agent.wrapper, sys.executable, "-m", *arguments]
    return subprocess.Popen(command, cwd=CHECKOUT, env=environ, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True)


def pytest_configure():
    assert callable(AgentProcess._begin)
    AgentProcess._begin = start_current_agent


def pytest_collection_modifyitems(items):
    """An expected failure that passes fails the run, so the list stays true."""
    expected = tomllib.loads(EXPECTED_FAILURES.read_text(encoding="utf-8")).get(released_version, {})
    for item in items:
        module = item.path.relative_to(item.config.rootpath / "tests")
        if reason := expected.get(f"{module}::{item.name}") or expected.get(f"{module}::{item.originalname}"):
            item.add_marker(pytest.mark.xfail(reason=reason, strict=True))
