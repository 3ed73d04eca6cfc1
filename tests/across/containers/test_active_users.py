"""The full cell's workload runs at real speed against the production values, from a load generator in each of two pods."""

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import psutil

from loadtest.full_cell.generator import PERSONAS
from tests.across.containers import region
from tests.across.containers.cluster import FULL, TIMEOUT, apply, new_cluster, pod, restart_counts
from tests.across.containers.region import STORES, printing
from tests.across.containers.shell import WAIT_S, build, eventually, run
from tests.harness.agent import ROOT

MODEL_PORT = 8099
FIRST_USERS = (0, 1000)
AGENT_CONFIG = {
    "services": {"llm": {"hosts": ["llm"], "endpoints": [f"127.0.0.1:{MODEL_PORT}"], "model_api": {"metrics_path": ""}}},
    "completions": {"upstream": "http://llm/v1", "model": "small", "personas": {name: {"prompt": f"You are {name}."} for name in PERSONAS}},
}


def idle_command(first_user):
    """It tells the pod's process from every other on the machine."""
    return ["sleep", "1d", str(os.getpid()), str(first_user)]


def start_pod(first_user):
    name = f"users-{first_user}"
    apply("games", pod(name, {"image": FULL, "command": idle_command(first_user)}, serviceAccountName="game"))
    run(f"kubectl --namespace games wait pod/{name} --for condition=Ready {TIMEOUT}")
    eventually(f"kubectl --namespace games exec -i {name} -c app -- python -", stdin=printing("sidecar.persona('mira').history('any')"))


def generate_load(first_user):
    """The generator needs the checkout's development packages, so it only enters the pod's network namespace."""
    (application,) = (one for one in psutil.process_iter(["cmdline"]) if one.info["cmdline"] == idle_command(first_user))
    enter = ["nsenter", "--net", "--target", str(application.pid)]
    options = f"--first-user {first_user} --users 40 --windows 2 --seconds 20 --model-port {MODEL_PORT}".split()
    command = [*enter, sys.executable, "-m", "loadtest.full_cell.generator", *options]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=2 * WAIT_S, check=False)


def test_two_load_generators_lose_no_turn_and_no_edit():
    build("full", "stores")
    with new_cluster("active-users", FULL, *STORES):
        region.start_stores()
        region.install({"platform": {"replicas": 2}, "injector": {"agentConfig": AGENT_CONFIG}})
        region.create_tables()
        region.create_injected_namespace("games")
        run("kubectl --namespace games create serviceaccount game")
        for first_user in FIRST_USERS:
            start_pod(first_user)
        with ThreadPoolExecutor() as generators:
            results = list(generators.map(generate_load, FIRST_USERS))
        for result in results:
            print(result.stdout)
            assert result.returncode == 0, result.stderr
            assert result.stdout.count(" turns, 0 failed") == 2
        assert restart_counts() == {}
