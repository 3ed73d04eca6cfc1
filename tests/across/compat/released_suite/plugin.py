"""A pytest plugin for a release's tests. They keep the release's SDK and harness, but start the working tree's agent.

Take the upgrade page's steps for them here, so that a test checks the rest of its behaviour instead of stopping at a known break.
"""

import os
import subprocess
import sys
import tomllib
from copy import deepcopy
from pathlib import Path

import pytest

from agent import __version__ as released_version
from tests.harness.agent import AgentProcess

CHECKOUT = Path(os.environ["CURRENT_CHECKOUT"])
EXPECTED_FAILURES = CHECKOUT / "tests/across/compat/released_suite/expected_failures.toml"
REMOVED_SETTINGS = ("consensus.hierarchy.timing.sync", "objects.coherence.beat", "tiers.l2.breaker", "tiers.l3.breaker")
write_as_released = AgentProcess.write


def without_removed_settings(config):
    """A copy without the settings that the release's harness uses and that are now constants."""
    config = deepcopy(config)
    for path in REMOVED_SETTINGS:
        *sections, key = path.split(".")
        section = config
        for name in sections:
            section = section.get(name) or {}
        section.pop(key, None)
    return config


def write_upgraded(agent, config=None):
    write_as_released(agent, without_removed_settings(agent.config if config is None else config))


def start_current_agent(agent, arguments):
    import_path = [str(CHECKOUT), str(CHECKOUT / "sdk"), *filter(None, [agent.environ.get("PYTHONPATH")])]
    environ = {**os.environ, **agent.environ, "PYTHONPATH": os.pathsep.join(import_path)}
    command = [*agent.wrapper, sys.executable, "-m", *arguments]
    return subprocess.Popen(command, cwd=CHECKOUT, env=environ, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True)


def pytest_configure():
    assert callable(AgentProcess._begin)
    AgentProcess._begin = start_current_agent
    AgentProcess.write = write_upgraded


def pytest_collection_modifyitems(items):
    """An expected failure that passes fails the run, so the list stays true."""
    expected = tomllib.loads(EXPECTED_FAILURES.read_text(encoding="utf-8")).get(released_version, {})
    for item in items:
        module = item.path.relative_to(item.config.rootpath / "tests")
        if reason := expected.get(f"{module}::{item.name}") or expected.get(f"{module}::{item.originalname}"):
            item.add_marker(pytest.mark.xfail(reason=reason, strict=True))
