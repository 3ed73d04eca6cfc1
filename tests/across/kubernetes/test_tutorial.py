"""The second half of the tutorial, as written, on two control planes."""

import contextlib
import json
import os
import shlex
import sys
import time
from pathlib import Path

import pytest

from tests.across.kubernetes.control_plane import PROGRAMS, WAIT_S, ControlPlane
from tests.across.kubernetes.exec_server import exec_server
from tests.across.kubernetes.node import Node
from tests.harness.agent import ROOT
from tests.harness.packaging.dockerfile import Image
from tests.harness.tutorial import REGIONS, Step, Terminal, steps

REGISTRY = "registry.test/team"
APP_IMAGE = f"{REGISTRY}/roleplay:tutorial"
READ = "play us Bob"
"""The page tells the reader to repeat this until replication has caught up."""


@pytest.fixture
def regions(cluster, node, tmp_path_factory):
    cluster.kubectl("delete namespace pilotfish --ignore-not-found")  # other modules leave it behind
    with ControlPlane(tmp_path_factory.mktemp("us"), 1) as second:
        second.start()
        with Node(second) as second_node, exec_server(cluster, node), exec_server(second, second_node):
            yield {"eu": (cluster, node), "us": (second, second_node)}
    cluster.helm("uninstall pilotfish --no-hooks --ignore-not-found")
    cluster.kubectl("delete namespaces tavern pilotfish --ignore-not-found")


def kubeconfig(regions):
    """One context per region, and no current one."""
    config = {"apiVersion": "v1", "kind": "Config", "clusters": [], "users": [], "contexts": []}
    for name, (cluster, _) in regions.items():
        own = json.loads(cluster.kubectl("config view --flatten --output json"))
        config["clusters"].append({**own["clusters"][0], "name": name})
        config["users"].append({**own["users"][0], "name": name})
        config["contexts"].append({"name": name, "context": {"cluster": name, "user": name}})
    return json.dumps(config)


@contextlib.contextmanager
def terminal_for(regions, folder):
    """`docker` only logs its arguments."""
    (folder / "kubeconfig").write_text(kubeconfig(regions))
    (folder / "docker").write_text(f'#!/bin/sh\necho "$@" >> {shlex.quote(str(folder))}/docker.log\n')
    (folder / "docker").chmod(0o755)
    path = f"{folder}:{PROGRAMS}:{Path(sys.executable).parent}:{os.environ['PATH']}"
    environ = {"PATH": path, "HOME": str(folder), "KUBECONFIG": str(folder / "kubeconfig"), "PYTHONPATH": f"{ROOT}:{ROOT / 'sdk'}"}
    with Terminal(ROOT, environ, folder, 2 * WAIT_S) as terminal:
        yield terminal


def pushed_images(log):
    """The Dockerfile of each image that was built and then pushed."""
    built, pushed = {}, {}
    for line in log.read_text().splitlines():
        match line.split():
            case ["build", "--file", dockerfile, "--tag", image, "."]:
                built[image] = dockerfile
            case ["push", image]:
                pushed[image] = built[image]
            case _:
                pytest.fail(f"docker {line}")
    return pushed


def follow(terminal, step):
    """Commands that write run only once, so the test first waits for their region to serve a read."""
    if step.command.startswith("play "):
        read = step if step.command == READ else Step(f"play {step.command.split()[1]} Bob", "")
        deadline = time.monotonic() + WAIT_S
        while terminal.attempt(read) and time.monotonic() < deadline:
            time.sleep(1)
    terminal.run(step)


def test_two_regions(regions, tmp_path):
    app = Image(ROOT / "examples/roleplay/Dockerfile", tmp_path / "app")
    app.build(run=lambda command: None)  # pods use the checkout's SDK; tests/across/integration/docs runs the installation
    for _, node in regions.values():
        node.images[APP_IMAGE] = app
    used = set()
    with terminal_for(regions, tmp_path) as terminal:
        for step in steps(REGIONS.replace("REGISTRY=registry.example", f"REGISTRY={REGISTRY}")):
            start = time.monotonic()
            follow(terminal, step)
            print(f"{time.monotonic() - start:4.0f} s  {step.command}")
            pods = [pod for _, node in regions.values() for namespace in ("pilotfish", "tavern") for pod in node.pods(namespace, "")]
            used |= {one["image"] for pod in pods for one in (*pod.spec.get("initContainers", ()), *pod.spec["containers"])}
    pushed = pushed_images(tmp_path / "docker.log")
    ours = {f"{REGISTRY}/pilotfish:{tag}": "docker/Dockerfile" for tag in ("tutorial", "tutorial-slim")}
    assert pushed == {APP_IMAGE: "examples/roleplay/Dockerfile", **ours}
    assert used == pushed.keys()
