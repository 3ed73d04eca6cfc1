"""The manual's configurations are valid, and its tutorials work as written."""

import os
import re
import shlex
import socket
import subprocess
import sys
from contextlib import contextmanager

import msgspec
import pytest
import yaml

from agent.app.settings import parse
from agent.framework.config import Settings
from tests.harness.agent import ROOT, AgentProcess
from tests.harness.net.addresses import loopback_address
from tests.harness.wait import wait_until

DOCS = ROOT / "docs"
SECTIONS = {field.encode_name for field in msgspec.structs.fields(Settings)}
KEY = "a2V5IG9mIHRoZSB0ZXN0cw=="
SECRETS = {"ROOM_SECRET": "s" * 32, "WEBHOOK_SECRET": "whsec_" + "s" * 32, "ADMIN_SHA256": "a" * 64}
SECRETS |= dict.fromkeys(("CLUSTER_KEY", "NETWORK_KEY", "CELL_KEY"), KEY)


def blocks(page, language):
    return re.findall(rf"^```{language}\n(.*?)^```", page.read_text(encoding="utf-8"), re.DOTALL | re.MULTILINE)


def agent_configurations():
    """YAML blocks with an agent section. A first-line comment that names a values.yaml marks chart values."""
    for page in [ROOT / "README.md", *sorted(DOCS.rglob("*.md"))]:
        for number, block in enumerate(blocks(page, "yaml")):
            if SECTIONS & set(re.findall(r"^(\w+):", block, re.MULTILINE)) and not re.match(r"#.*values\.yaml", block):
                yield pytest.param(block, id=f"{page.relative_to(ROOT)}-{number}")


@pytest.mark.parametrize("block", list(agent_configurations()))
def test_configuration_is_valid(block):
    assert isinstance(parse(block, SECRETS), Settings)


def arguments(command):
    program, *rest = shlex.split(command)
    return {"pilotfish": [sys.executable, "-m", "agent"], "python3": [sys.executable]}.get(program, [program]) + rest


def listening(address):
    with socket.socket() as probe:
        return probe.connect_ex(address) == 0


def test_laptop_tutorial(tmp_path):
    page, host = DOCS / "getting-started/laptop.md", loopback_address()
    (tmp_path / "pilotfish.yaml").write_text(blocks(page, "yaml")[0].replace("127.0.0.1", host))
    start, healthy, outage = (block.replace("127.0.0.1", host).split("$ ")[1:] for block in blocks(page, "console"))
    environ = {**os.environ, "PYTHONPATH": f"{ROOT}{os.pathsep}{ROOT / 'sdk'}", "PILOTFISH_ADMIN": f"{host}:15020", "no_proxy": "*"}

    @contextmanager
    def serving(command, port):
        with subprocess.Popen(arguments(command), cwd=tmp_path, env=environ) as process:
            try:
                wait_until(lambda: listening((host, port)), command, 60)
                yield process
            finally:
                process.kill()

    def follow(steps):
        for step in steps:
            command, *expected = step.splitlines()
            command = command.replace("pilotfish why", f"pilotfish why --proxy http://{host}:15001")
            done = subprocess.run(arguments(command), env=environ, capture_output=True, text=True, timeout=60, check=False)
            assert expected and all(line.lower() in done.stdout.lower() for line in expected), done

    with serving(start[0], 9000) as server, serving(start[1], 15020):
        follow(healthy)
        server.kill()
        server.wait()
        follow(outage)


def test_lock_example_on_the_development_configuration():
    host = loopback_address()
    config = yaml.safe_load(blocks(DOCS / "guides/state.md", "yaml")[0].replace("127.0.0.1", host))
    example = next(block for block in blocks(DOCS / "guides/sdk.md", "python") if "on_lost" in block)
    with AgentProcess({**config, "api": {"listen": f"{host}:15030"}}) as agent:
        wait_until(lambda: agent.metric("pilotfish_consensus_has_leader"), "a leader", 60)
        environ = {**os.environ, "PILOTFISH_API": f"{host}:15030"}
        output = subprocess.check_output([sys.executable, "-c", example], env=environ, text=True, timeout=60)
    assert "step 2 with token" in output and "held by" in output
