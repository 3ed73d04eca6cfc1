"""The first half of the tutorial as written, and the image that its second half builds. The slow tests need a package index."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import httpx
import pytest
import yaml

from tests.harness.agent import ROOT
from tests.harness.kubernetes.chart import rendered
from tests.harness.kubernetes.validation import VERSIONS, problems
from tests.harness.net.addresses import loopback_address
from tests.harness.packaging.dockerfile import Image
from tests.harness.programs import require_program
from tests.harness.tutorial import LAPTOP, Step, Terminal, steps
from tests.harness.wait import wait_until

EXAMPLE = ROOT / "examples" / "roleplay"
COMMAND_S = 240


@pytest.fixture
def host():
    return loopback_address()


@pytest.fixture
def environ(host):
    """Only what the commands install can be imported. Servers keep their default ports, on `host`."""
    return {
        **{name: value for name, value in os.environ.items() if name != "PYTHONPATH"},
        "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
        "PIP_CONSTRAINT": str(ROOT / "constraints.txt"),
        "PILOTFISH_LISTEN_EGRESS": f"{host}:15001",
        "PILOTFISH_LISTEN_ADMIN": f"{host}:15020",
        "PILOTFISH_API": f"{host}:15030",
        "ROLEPLAY_HOST": host,
        "ROLEPLAY_URL": f"http://{host}:8080",
    }


def serves(url):
    try:
        return httpx.get(url, trust_env=False).is_success
    except httpx.TransportError:
        return False


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_laptop_half(tmp_path, host, environ):
    checkout = tmp_path / "checkout"
    unneeded = shutil.ignore_patterns(".*", "__pycache__", "*.egg-info", "build", "dist", "tests", "node_modules")
    shutil.copytree(ROOT, checkout, ignore=lambda folder, names: {"data"} if folder == str(EXAMPLE) else unneeded(folder, names))
    config = checkout / "examples/roleplay/pilotfish.yaml"
    config.write_text(config.read_text().replace("127.0.0.1", host))
    shipped = set(os.listdir(checkout / "examples/roleplay"))
    servers = [f"http://{host}:15020/readyz", f"http://{host}:8080/"]
    starting = iter(servers)
    with Terminal(checkout, environ, tmp_path, COMMAND_S) as terminal:
        for step in steps(LAPTOP):
            terminal.run(step)
            if step.command.endswith("&"):
                url = next(starting)
                wait_until(lambda url=url: serves(url), f"{step.command} (logs: {checkout}/examples/roleplay)", COMMAND_S)
        terminal.run(Step("pwd; command -v pilotfish", f"{checkout}\n{checkout}/.venv/bin/pilotfish\n"))
        assert not any(map(serves, servers)) and next(starting, None) is None
    assert set(os.listdir(checkout / "examples/roleplay")) == shipped


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_image_installs_the_sdk_and_serves_the_page(tmp_path, host, environ):
    """A virtual environment stands in for the base image."""
    subprocess.run([require_program("hadolint"), EXAMPLE / "Dockerfile"], check=True)
    image = Image(EXAMPLE / "Dockerfile", tmp_path / "app")
    image.workdir.mkdir()
    with Terminal(image.workdir, image.environ | environ, tmp_path, COMMAND_S) as terminal:
        terminal.run(Step("python3 -m venv ../base && . ../base/bin/activate", ""))
        image.build(lambda command: terminal.run(Step(command, "")))
        terminal.run(Step(f"{' '.join(image.command)} &", ""))
        wait_until(lambda: serves(f"http://{host}:8080/ui/main.js"), f"the page (logs: {tmp_path})", COMMAND_S)
        refused = terminal.attempt(Step("python -m pilotfish_roleplay.terminal ''", ""))
        assert "status: 1" in refused and "Expected `name`" in refused and "Traceback" not in refused


def test_deployment_files_are_valid_and_agree(tmp_path):
    image = Image(EXAMPLE / "Dockerfile", tmp_path)
    objects = {one["kind"]: one for one in yaml.safe_load_all((EXAMPLE / "deploy/app.yaml").read_text())}
    pod = objects["Deployment"]["spec"]["template"]["spec"]
    (port,) = pod["containers"][0]["ports"]
    assert ["EXPOSE", str(port["containerPort"])] in image.instructions and image.user != 0
    assert objects["Service"]["spec"]["ports"][0]["targetPort"] == port["name"]
    values = yaml.safe_load((EXAMPLE / "deploy/values.yaml").read_text())
    for one in (*objects.values(), *rendered({**values, "region": "eu"})):
        assert problems(one, VERSIONS[-1]) == []
    assert list(values["access"]["grants"]) == [f"/ns/{objects['Namespace']['metadata']['name']}/sa/{pod['serviceAccountName']}"]
