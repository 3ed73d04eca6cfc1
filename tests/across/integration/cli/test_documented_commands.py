"""The documentation's shell commands work."""

import argparse
import importlib
import os
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from agent.cli.main import COMMANDS
from loadtest.__main__ import parser
from tests.harness.agent import AgentProcess
from tests.harness.cluster.fake_node import AdminThread, FakeNode, configuration, member
from tests.harness.consensus.group import Group
from tests.harness.coordinator.api import Replicas
from tests.harness.objects.api import ObjectsThread
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.state.threaded_api import StateRig, state_rig

ROOT = Path(__file__).resolve().parents[4]
PAGES = [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]
# Not to be run here: they install, run for long, need root, or stand for the reader's own program.
ELSEWHERE = re.compile(
    r"make (up|test|sidecar-cost)\b|sudo |(PILOTFISH_COMPILE=0 )?pip install|python -m (agent\.ml\.|tests\.simulators\.tune)|"
    r"pilotfish (agent|coordinator|up)\b|"
    r"PILOTFISH_MEMORY_LIMIT=\S+ pilotfish agent|python -m loadtest\.(roleplay|users)|python3 -m http\.server|"
    r"python3 -m venv|curl \S+/v1/chat/completions|"
    r"(?i:http_proxy)=|docker compose|helm upgrade |PILOTFISH_TOKEN=|nft\b|iptables\b|table inet|chain out|type nat|meta skgid|[}]|END\b"
)
# Run by tests/proxy/integration/plugins/test_command.py in the folder that it makes.
PLUGIN = re.compile(r"pilotfish plugin new|cd rate-card|python -m pytest|pilotfish check --config pilotfish.yaml")


def shell_lines(page: Path) -> list[str]:
    """The commands of a page's shell blocks, without their comments."""
    blocks = re.findall(r"```(?:sh|bash)\n(.*?)```", page.read_text(encoding="utf-8"), re.DOTALL)
    return [re.sub(r"\s+# .*$", "", line).strip() for block in blocks for line in block.splitlines() if line.strip()]


LINES = [(page.name, line) for page in PAGES for line in shell_lines(page)]
# These ask an agent about its cluster.
CLUSTER = re.compile(r"pilotfish cluster|curl .*/cluster\b")
# These change a fleet or write files. They are only parsed here, and run in tests that have their own fleet.
UNDERSTOOD = re.compile(r"pilotfish (rollout|scaling|shards|monitoring|doctor|simulate|documents import-chats|fleet (show|drain|events))\b")
COORDINATOR = re.compile(r"pilotfish (fleet|audit)\b|:15040/")
# Its commands need a cluster: tests/fleet/integration/injector/test_docs.py does what can be done without one.
CHART = "kubernetes.md"
HERE = [(page, line) for page, line in LINES if page != CHART and not ELSEWHERE.match(line) and not PLUGIN.match(line)]


@pytest.fixture(scope="module")
def agent() -> Iterator[AgentProcess]:
    """The README's minimal configuration, with its own ports and prefetching enabled."""
    with Upstream(response("hello", headers=[("Cache-Control", "max-age=60")])) as upstream:
        cache = {"enabled": True, "prefetch": {}}
        services = {"web": {"hosts": ["*"], "endpoints": [upstream.address], "cache": cache}}
        control = {"coordinators": ["127.0.0.1:1"], "security": {"plaintext": True}}  # enables collecting application metrics
        with AgentProcess({"services": services, "control": control}) as running:
            yield running


@pytest.fixture(scope="module")
def clustered(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AdminThread]:
    """An agent whose cluster is as the documentation's examples have it."""
    fabric = FakeNode()
    fabric.rows[2] = member("web-7", "b")
    fabric.round_trips["web-7"] = 0.0005
    fabric.change_keys = _everybody_follows(fabric.change_keys)  # type: ignore[method-assign]
    with AdminThread(configuration(tmp_path_factory.mktemp("clustered")), fabric) as running:
        running.do(lambda: fabric.emit("join", "web-7"))
        yield running


@pytest.fixture(scope="module")
def state() -> Iterator[StateRig]:
    """The state API with the data that the examples assume."""
    with state_rig() as running:
        running.ask("PUT", "/v1/kv/config/colour", b"blue")
        running.ask("PUT", "/v1/kv/shards?scope=global", b"{}")
        running.ask("POST", "/v1/locks/reindex-held", {"ttl": "60s"})
        yield running


@pytest.fixture(scope="module")
def objects() -> Iterator[ObjectsThread]:
    """The object API with the data that the examples assume."""
    with ObjectsThread() as running:
        running.ask("PUT", "/v1/objects/profiles/u7", b"{}")
        yield running


@pytest.fixture(scope="module")
def coordinated() -> Iterator[str]:
    """The address of the examples' coordinator."""
    with Replicas(anonymous="admin") as running:
        running.run(running.each["a"].context.audit.record("ada", "shards.move", "web"))
        yield running.address()


@pytest.fixture(scope="module")
def grouped() -> Iterator[Group]:
    """A group of one agent."""
    with Group("a", consensus={"voters": 1}) as running:
        running.leader("a")
        yield running


def _everybody_follows(change: Any) -> Any:
    async def changed(op: str, key: str, *, force: bool) -> Any:
        return {**await change(op, key, force=force), "acknowledged": 3, "expected_acks": 3, "errors": {}}

    return changed


@pytest.mark.parametrize(("page", "line"), HERE, ids=[f"{page}: {line[:60]}" for page, line in HERE])
def test_a_documented_command_works(
    page: str, line: str, agent: AgentProcess, clustered: AdminThread, state: StateRig, request: pytest.FixtureRequest
) -> None:
    if line.startswith("python -m loadtest "):
        parser().parse_args(line.split()[3:])  # running them takes minutes
        return
    if UNDERSTOOD.match(line):
        words = shlex.split(re.sub(r"\s>.*", "", line))[1:]
        module = importlib.import_module(COMMANDS[words[0]][0])
        understands = argparse.ArgumentParser()
        module.add_arguments(understands)
        understands.parse_args(words[1:])
        return
    if COORDINATOR.search(line):
        address = request.getfixturevalue("coordinated")
        command = line.replace("127.0.0.1:15040", address).replace("pilotfish", f"{sys.executable} -m agent", 1)
        environ = {**os.environ, "PILOTFISH_COORDINATOR": address}
        done = subprocess.run(command, shell=True, cwd=ROOT, env=environ, capture_output=True, text=True, timeout=60, check=False)
        assert done.returncode == 0 and done.stdout.strip(), done.stderr
        return
    admin, proxy = f"{agent.admin[0]}:{agent.admin[1]}", f"{agent.egress[0]}:{agent.egress[1]}"
    if CLUSTER.search(line):
        admin = clustered.address
    if "/consensus" in line:
        group: Group = request.getfixturevalue("grouped")
        admin = "{}:{}".format(*group.agents["a"].admin)
    command = line.replace("127.0.0.1:15020", admin).replace("127.0.0.1:15001", proxy)
    endless = "/cluster/events" in line or "cluster events" in line or line.startswith("curl -N")
    if "/v1/objects" in line or "/v1/hot" in line:
        command = command.replace("127.0.0.1:15030", request.getfixturevalue("objects").address)
    elif ":15030" in line:
        if "/v1/cas" in line:
            state.ask("PUT", "/v1/kv/config/colour", b"blue")  # the effect of the previous example
        command = command.replace("127.0.0.1:15030", state.server.address)
    fails = "" if "lease=" in line else "--fail "  # a lease is granted in a 404
    command = re.sub(r"^curl ", f"curl -sS {fails}--max-time 3 " if endless else f"curl -sS {fails}", command)
    if command.startswith("pilotfish "):
        command = command.replace("pilotfish", f"{sys.executable} -m agent", 1)
        if line.startswith("pilotfish objects"):
            command += f" --api {request.getfixturevalue('objects').address}"
        elif " check " not in command:
            command += f" --admin http://{admin}"
        command += f" --proxy http://{proxy}" if " why " in command else ""
        command += " --count 1" if endless else ""
    done = subprocess.run(command, shell=True, cwd=ROOT, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0 or (endless and done.returncode == 28), done.stdout + done.stderr  # 28: curl's own limit
    assert done.stdout.strip()


def test_no_documented_command_is_skipped_by_mistake() -> None:
    assert len(HERE) >= 10
    known = ("curl ", "pilotfish ", "python -m loadtest ", "make picture")
    for page, line in HERE:
        assert line.startswith(known), f"{page}: {line!r} is neither run here nor known to be run elsewhere"


def test_the_benchmark_commands_within_sentences_exist() -> None:
    text = "".join(page.read_text(encoding="utf-8") for page in PAGES)
    commands = set(re.findall(r"`python -m loadtest ([a-z][\w-]*)", text))
    assert len(commands) > 5
    for command in commands:
        with pytest.raises(SystemExit) as stopped:
            parser().parse_args([command, "--help"])
        assert stopped.value.code == 0, command


def test_the_readmes_configuration_is_the_minimal_one() -> None:
    block = re.search(r"```yaml\n# config/minimal.yaml\n(.*?)```", (ROOT / "README.md").read_text(encoding="utf-8"), re.DOTALL)
    assert block is not None
    import yaml

    assert yaml.safe_load(block.group(1)) == yaml.safe_load((ROOT / "config" / "minimal.yaml").read_text(encoding="utf-8"))


@pytest.mark.parametrize("command", ["agent", "coordinator", "injector"])
@pytest.mark.parametrize("arguments", [["given.yaml"], ["-c", "given.yaml"], ["--config", "given.yaml"], []])
def test_a_server_takes_its_file_as_an_argument_an_option_or_a_variable(command, arguments, monkeypatch):
    monkeypatch.setenv("PILOTFISH_CONFIG", "variable.yaml")
    command_parser = argparse.ArgumentParser()
    importlib.import_module(f"agent.cli.commands.{command}").add_arguments(command_parser)
    expected = "given.yaml" if arguments else "variable.yaml"
    assert str(command_parser.parse_args(arguments).config) == expected
