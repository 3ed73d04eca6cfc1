"""Run agents and scripts from a chosen installation: the release, the working tree or a freshly installed wheel."""

import base64
import os
import re
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from tests.harness.agent import ROOT, AgentProcess
from tests.harness.net.addresses import loopback_address

KEY = base64.b64encode(bytes(range(32))).decode()


@dataclass(frozen=True)
class Build:
    python: Path | str
    directory: Path
    import_path: str = ""

    @property
    def environ(self):
        return {**os.environ, "PYTHONPATH": self.import_path}

    @property
    def version(self):
        return re.search(r'__version__ = "(.*)"', (self.directory / "agent/__init__.py").read_text())[1]

    def run(self, *arguments, stdin=""):
        """Run this build's interpreter and return its output."""
        done = subprocess.run([self.python, *arguments], input=stdin, cwd=self.directory, env=self.environ, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout


CURRENT = Build(sys.executable, ROOT, os.pathsep.join([str(ROOT), str(ROOT / "sdk")]))


def installed_build(folder):
    directory = Path(folder).resolve()
    return Build(directory / ".venv/bin/python", directory)


def last_release():
    """The release that `make compat` installed."""
    return installed_build(os.environ["COMPAT_RELEASE"])


class Agent(AgentProcess):
    def __init__(self, build, config, command="agent", **options):
        super().__init__(config, **options)
        self.build, self.command = build, command

    def _begin(self, arguments):
        build = self.build
        if build == CURRENT:
            return super()._begin(arguments)  # a fork, which starts sooner
        command = [*self.wrapper, build.python, "-m", *arguments]
        return subprocess.Popen(command, cwd=build.directory, env=build.environ | self.environ, stderr=subprocess.PIPE, text=True)

    @property
    def api(self):
        return self.config["api"]["listen"]


def group_configs(directory, size):
    """Configurations for a consensus group. Each member has a private loopback address, which it keeps across restarts."""
    hosts = {f"member-{number}": loopback_address() for number in range(size)}
    return [
        {
            "agent": {"id": name},
            "api": {"listen": f"{host}:15030"},
            "objects": {},
            "cluster": {"name": "compat", "bind": f"{host}:7946", "seeds": [f"{seed}:7946" for seed in hosts.values()], "keys": [KEY]},
            "consensus": {"bind": f"{host}:7948", "data": str(directory / name), "bootstrap": list(hosts), "voters": size},
        }
        for name, host in hosts.items()
    ]
