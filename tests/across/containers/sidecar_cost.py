"""Measures what a sidecar costs a pod on a real kubelet: `make sidecar-cost`. docs/benchmarks/performance.md describes the method."""

import argparse
import os
from statistics import median
from typing import NamedTuple

import yaml

from tests.across.containers import cluster
from tests.across.containers.cluster import FULL, GAME_VALUES, REPOSITORY, SLIM, TIMEOUT
from tests.across.containers.shell import build, eventually, run

SETTLE_S = 10
IDLE_S = 15
RELEASE = "0.9.0"
RELEASED = f"registry.example/released:{RELEASE}-slim"
SIDES = {"this checkout": {}, RELEASE: {"image": RELEASED}}
NAMESPACE = "tavern"
"""The game's values grant it access, so its pods join the platform."""
IN_NAMESPACE = f"kubectl --namespace {NAMESPACE}"
DRY_RUN = f"{IN_NAMESPACE} run probe --image none --dry-run=server --output yaml"
WHOLE_CORE = {"cpu-limit": "1"}
RESOURCES = {"cpu": "100m", "memory": "64Mi"}
# The application shares the pod's process namespace. Each report has the time, and the agent's CPU time and memory.
REPORT = r"""
report() {
  now=$(date +%s.%N)
  agent=$(grep -lx pilotfish /proc/[0-9]*/comm | head -n 1)
  agent=${agent:-/proc/$$/comm}
  echo $now $(awk '{ print $14 + $15 }' ${agent%comm}stat) $(awk '/^(VmRSS|RssAnon)/ { print $2 }' ${agent%comm}status)
}
"""


class Report(NamedTuple):
    time: float
    cpu_ticks: float
    resident_kib: float
    private_kib: float

    @property
    def cpu_s(self):
        return self.cpu_ticks / os.sysconf("SC_CLK_TCK")


class Start(NamedTuple):
    wall_s: float
    cpu_s: float


def run_pod(script, annotations=None):
    """Run a pod with 100m of CPU to its end. Return the time of its creation and its reports."""
    container = {"image": SLIM, "command": ["sh", "-c", REPORT.replace("$$", "$$$$") + script]}
    container["resources"] = {"requests": RESOURCES, "limits": RESOURCES}
    manifest = cluster.pod("measured", container, annotations, shareProcessNamespace=True, restartPolicy="Never")
    manifest["metadata"]["generateName"] = manifest["metadata"].pop("name")
    name, created = run(f"{IN_NAMESPACE} create --output name --filename - && date +%s.%N", yaml.safe_dump(manifest)).split()
    has_ended = "jsonpath={.status.containerStatuses[0].state.terminated.exitCode}=0"
    output = run(f"{IN_NAMESPACE} wait {name} --for {has_ended} {TIMEOUT} >&2; {IN_NAMESPACE} logs {name} -c app")
    return float(created), [Report(*map(float, line.split())) for line in output.splitlines()]


def measure_starts(runs, sides):
    """For each side's annotations, the medians of the time until the application runs, and of the agent's CPU time by then.

    The sides alternate, so that a change in the machine's load affects all of them.
    """
    starts = {side: [] for side in sides}
    for _ in range(runs):
        for side, annotations in sides.items():
            created, (report,) = run_pod("report", annotations)
            starts[side].append(Start(report.time - created, report.cpu_s))
    return {side: Start(*map(median, zip(*found, strict=True))) for side, found in starts.items()}


def print_starts(kind, runs, baseline_s):
    """A throttled process also takes more CPU time, so that is measured without the limit."""
    limited = measure_starts(runs, SIDES)
    unlimited = measure_starts(runs, {side: annotations | WHOLE_CORE for side, annotations in SIDES.items()})
    for side in SIDES:
        delay_s = limited[side].wall_s - baseline_s
        print(f"{kind}, {side}: CPU until ready {unlimited[side].cpu_s:.2f} s, delay to the application {delay_s:.1f} s", flush=True)


def print_idle():
    _, (first, last) = run_pod(f"sleep {SETTLE_S}; report; sleep {IDLE_S}; report", WHOLE_CORE)
    millicores = 1000 * (last.cpu_s - first.cpu_s) / (last.time - first.time)
    memory = f"{last.private_kib / 1024:.0f} MiB private, {last.resident_kib / 1024:.0f} MiB with shared libraries"
    print(f"Idle platform sidecar: {millicores:.1f}m, {memory}", flush=True)


def install(values=""):
    images = f"--set image.repository={REPOSITORY},image.tag=local,image.sidecar={SLIM},injector.replicas=1"
    images += f" --set injector.allowedImages[0]={RELEASED}"
    run(f"helm --namespace pilotfish upgrade --install pilotfish charts/pilotfish --wait {TIMEOUT} {images} {values}")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--no-build", action="store_true", help="measure the images that were built last")
    parser.add_argument("--runs", type=int, default=2, help="pod starts for each median")
    args = parser.parse_args()
    if not args.no_build:
        build("full", f"slim-{RELEASE}")
    print(run(f"docker run --rm --network none {SLIM} version").strip())
    for image in (SLIM, FULL):
        size = int(run(f"docker image inspect --format '{{{{.Size}}}}' {image}"))
        print(f"{image}: {size / 1e6:.0f} MB", flush=True)
    with cluster.new_cluster("sidecar-cost", FULL, SLIM, RELEASED):
        run(f"kubectl create namespace pilotfish; kubectl create namespace {NAMESPACE}")
        run(f"kubectl label namespace {NAMESPACE} pilotfish.io/inject=enabled")
        cluster.create_keyring()
        install()
        eventually(DRY_RUN, "pilotfish-config")
        baseline_s = measure_starts(args.runs, {"no sidecar": {"inject": "false"}})["no sidecar"].wall_s
        print_starts("Default sidecar", args.runs, baseline_s)
        install(f"--values {GAME_VALUES} --set region=eu,gateway.enabled=false")
        eventually(DRY_RUN, "role: client")
        print_idle()
        print_starts("Platform sidecar", args.runs, baseline_s)
    print(f"Load average: {os.getloadavg()[0]:.1f}")


if __name__ == "__main__":
    main()
