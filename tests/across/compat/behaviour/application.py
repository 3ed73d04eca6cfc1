"""The agent that the manual's programs and the chat scenario use, and the means to observe it."""

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import yaml

from tests.across.compat.builds import Agent, Build, group_configs
from tests.harness.completions import ScriptedModel
from tests.harness.wait import wait_until

EXPORT = """
import json, sys
from pilotfish import Sidecar
with Sidecar(timeout_s=60) as sidecar:
    print(json.dumps(sidecar.documents.export(sys.argv[1]).documents))
"""


@dataclass(frozen=True)
class Application:
    build: Build
    api: str
    admin: str
    model: ScriptedModel
    directory: str

    def run(self, program: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run a program with the build's SDK, and with the tests' other packages, such as `openai`."""
        import_path = os.pathsep.join([str(self.build.directory), str(self.build.directory / "sdk")])
        environ = {**os.environ, "PYTHONPATH": import_path, "PILOTFISH_API": self.api, "PILOTFISH_ADMIN": self.admin, "no_proxy": "*"}
        command = [sys.executable, "-c", program.replace("127.0.0.1:15030", self.api), *arguments]
        return subprocess.run(command, cwd=self.directory, env=environ, capture_output=True, text=True, timeout=120, check=False)

    def exported_texts(self, user: str) -> str:
        """Return the sentences in a user's export. Single words are mostly generated IDs."""
        done = self.run(EXPORT, user)
        assert done.returncode == 0, done.stderr
        texts = {text for text in _strings(json.loads(done.stdout)) if " " in text}
        return " | ".join(sorted(texts))


def _strings(value: object) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, dict):
        yield from _strings(list(value.values()))
    elif isinstance(value, list):
        for item in value:
            yield from _strings(item)


@contextmanager
def application(release: Path, build: Build) -> Iterator[Application]:
    """Run the release's `config/completions.yaml`, with a scripted model, objects, browser tokens and a consensus group of one."""
    config = yaml.safe_load((release / "config/completions.yaml").read_text(encoding="utf-8"))
    with tempfile.TemporaryDirectory() as directory, ScriptedModel() as model:
        config |= group_configs(Path(directory), 1)[0]
        config["api"]["timeout"] = "60s"
        config["documents"] = {"data": f"{directory}/documents", "collections": {"players": {"indexes": [["guild", "score"]]}}}
        config["rooms"] = model.sections()["rooms"]
        config["services"]["llm"] |= {"endpoints": [model.address], "model_api": {"metrics_path": ""}}
        with Agent(build, config) as agent:
            wait_until(lambda: agent.metric("pilotfish_consensus_has_leader"), "a leader", 60)
            yield Application(build, agent.api, agent.addresses["admin"], model, directory)
