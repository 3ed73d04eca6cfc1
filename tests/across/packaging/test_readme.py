"""The README's examples, word for word, from an installation on the newest Python. Needs a package index.

Only the addresses differ: the servers keep their ports on a private loopback address.
"""

import os
import re
import shutil
import socket
import subprocess
import sys

import pytest

from tests.harness.agent import ROOT
from tests.harness.completions import ScriptedModel
from tests.harness.net.addresses import loopback_address
from tests.harness.programs import require_program
from tests.harness.tutorial import Step, Terminal
from tests.harness.wait import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]
PYTHON = "3.15"
COMMAND_S = 120
INTERFACES = (ROOT / "README.md").read_text(encoding="utf-8").partition("## Interfaces")[2]


@pytest.fixture(scope="module")
def installed(tmp_path_factory):
    """The `bin` folder of a virtual environment with the working tree's sources."""
    folder = tmp_path_factory.mktemp("readme")
    sources = folder / "sources"
    for name in ("agent", "examples", "plugins", "sdk"):
        shutil.copytree(ROOT / name, sources / name, ignore=shutil.ignore_patterns("__pycache__", "node_modules"))
    for name in ("pyproject.toml", "setup.py", "pilotfish_command.py", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, sources)
    environ = {**user_environ(), "PILOTFISH_COMPILE": "0"}
    # Outside the checkout, whose .python-version would make pyenv hide other versions.
    subprocess.run([require_program(f"python{PYTHON}"), "-m", "venv", "venv"], cwd=folder, env=environ, check=True)
    python = folder / "venv/bin/python"
    install = ["install", "--quiet", "--no-compile", "--constraint", ROOT / "constraints.txt", sources]
    subprocess.run([sys.executable, "-m", "pip", "--python", python, *install], cwd=folder, env=environ, check=True)
    return python.parent


def user_environ():
    """Only what the installation holds can be imported, and it may write its bytecode."""
    return {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "PILOTFISH_", "PYENV_VERSION"))}


class Reader:
    """Types the README's commands, in a folder that holds the checkout's `config`."""

    def __init__(self, terminal, host, home):
        self._terminal = terminal
        self.home = home
        self.host = host

    def commands(self, marker):
        """The commands of the shell block that contains `marker`, without their comments."""
        (block,) = [block for block in re.findall(r"(?ms)^```sh\n(.*?)^```", INTERFACES) if marker in block]
        return [re.sub(r" +# .*", "", line).replace("127.0.0.1", self.host) for line in block.splitlines()]

    def run(self, command):
        self._terminal.run(Step(command, ""))
        return self._terminal.output_of(command)

    def start(self, command, port):
        self.run(command.removesuffix("&") + " &")
        wait_until(lambda: self._is_listening(port), command, COMMAND_S)

    def start_agent(self, command):
        self.start(command, 15020)
        ready = f"curl -s -o /dev/null -w '%{{http_code}}' http://{self.host}:15020/readyz"
        wait_until(lambda: self.run(ready) == "200", "the agent to be ready", COMMAND_S)

    def _is_listening(self, port):
        with socket.socket() as probe:
            return probe.connect_ex((self.host, port)) == 0


@pytest.fixture
def reader(installed, tmp_path):
    host = loopback_address()
    home = tmp_path / "home"
    (home / "config").mkdir(parents=True)
    for name in ("config/minimal.yaml", "config/completions.yaml"):
        (home / name).write_text((ROOT / name).read_text().replace("127.0.0.1", host))
    environ = {
        **user_environ(),
        "PATH": f"{installed}{os.pathsep}{os.environ['PATH']}",
        "no_proxy": "*",
        "PILOTFISH_LISTEN_EGRESS": f"{host}:15001",
        "PILOTFISH_LISTEN_ADMIN": f"{host}:15020",
    }
    with Terminal(home, environ, tmp_path, COMMAND_S) as terminal:
        reader = Reader(terminal, host, home)
        assert f"Python {PYTHON}." in reader.run("pilotfish version")
        yield reader


def test_the_proxy_caches_and_can_be_scraped(reader):
    server, agent, request = reader.commands("http.server")
    reader.start(server, 9000)
    reader.start_agent(agent)
    assert "; hit" not in reader.run(request)
    repeated = reader.run(request)
    assert "; hit" in repeated and "ttl_default" in repeated
    (scrape,) = reader.commands("/metrics")
    assert "pilotfish_request_duration_seconds_count" in reader.run(scrape)


def test_the_generated_plugin_runs(reader):
    generate, agent = reader.commands("plugin new")
    reader.run(generate)
    reader.start_agent(agent)
    assert "rate" in reader.run(f"curl http://{reader.host}:15020/plugins")


def test_the_manager_starts_a_private_agent(reader):
    (program,) = re.findall(r"(?ms)^```python\n(.*?)^```", INTERFACES)
    (reader.home / "manager.py").write_text(program)
    assert "95" in reader.run("python manager.py")


def test_the_character_remembers_an_earlier_chat(reader):
    agent, tell, ask = reader.commands("completions.yaml")
    with ScriptedModel() as model:
        config = reader.home / "config/completions.yaml"
        shipped = config.read_text().replace(f"{reader.host}:8080", model.address)
        config.write_text(f"{shipped}api: {{ listen: '{reader.host}:15030' }}\n")
        reader.start_agent(agent)
        assert '"choices"' in reader.run(tell)
        assert '"choices"' in reader.run(ask)
        assert "My sister is called Liv." in model.recalled
