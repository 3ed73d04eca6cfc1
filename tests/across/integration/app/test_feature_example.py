"""Follows CONTRIBUTING.md on a copy of the package, then uses the new feature in a running agent."""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from urllib.request import urlopen

import pytest

import agent
from tests.harness.coordinator.processes import CoordinatorProcess, ask
from tests.harness.wait import wait_until

GUIDE = Path(__file__).resolve().parents[4] / "CONTRIBUTING.md"
PILOTFISH = [sys.executable, "-m", "agent"]


def replace(path, old, new):
    assert old in path.read_text()
    path.write_text(path.read_text().replace(old, new, 1))


def get(address, path):
    with urlopen(f"http://{address}{path}", timeout=60) as response:
        return response.read().decode()


@pytest.fixture(scope="module")
def tree(tmp_path_factory):
    root = tmp_path_factory.mktemp("greeting")
    # `*.pyc.*` are temporary files that parallel tests may be writing.
    shutil.copytree(Path(agent.__file__).parent, root / "agent", ignore=shutil.ignore_patterns("*.so", "*.pyc.*"))
    for name, source in re.findall(r"```python\n# (\S+)\n(.*?)```", GUIDE.read_text(), re.DOTALL):
        (root / name).parent.mkdir(exist_ok=True)
        (root / name).write_text(source)
    config = root / "agent/framework/config.py"
    replace(config, "\nfrom agent.", "\nfrom agent.greeting.config import GreetingConfig\nfrom agent.")
    replace(config, "\n    listen: ", "\n    greeting: GreetingConfig | None = None\n    listen: ")
    replace(root / "agent/app/registry.py", '"api",', '"greeting", "api",')
    return root


def start(tree, *arguments, **variables):
    env = {**os.environ, "PYTHONPATH": os.pathsep.join([str(tree), *sys.path]), **variables}
    return subprocess.Popen([*PILOTFISH, *arguments], cwd=tree, env=env, stderr=subprocess.PIPE, text=True)


def test_check_runs_the_features_validation(tree):
    (tree / "bad.yaml").write_text('greeting: {text: ""}')
    with start(tree, "check", "--config", "bad.yaml") as process:
        assert "found nothing, expected text" in process.communicate(timeout=60)[1]
    assert process.returncode == 2


def test_the_feature_serves_counts_and_reports(tree):
    with CoordinatorProcess({"agents": {"heartbeat": "200ms"}}) as coordinator:
        config = {
            "agent": {"id": "a"},
            "listen": {"egress": "127.0.0.1:0", "admin": "127.0.0.1:0"},
            "api": {"listen": "127.0.0.1:0"},
            "control": {"coordinators": coordinator.addresses["agents"], "interval": "200ms", "security": {"plaintext": True}},
            "greeting": {},
        }
        (tree / "agent.yaml").write_text(json.dumps(config))
        with start(tree, "agent", "--config", "agent.yaml", PILOTFISH_GREETING_TEXT="ahoy") as process:
            try:
                ready = next(json.loads(line) for line in process.stderr if '"ready"' in line)
                assert json.loads(get(ready["api"][0], "/v1/greeting")) == {"text": "ahoy"}
                assert "/v1/greeting" in get(ready["api"][0], "/v1/openapi.json")
                assert "pilotfish_greetings_total 1.0" in get(ready["admin"], "/metrics")
                wait_until(
                    lambda: ask(coordinator, "GET", "/v1/agents/a")[1].get("sections", {}).get("greeting") == {"served": 1},
                    "the feature's report section",
                )
            finally:
                process.kill()
