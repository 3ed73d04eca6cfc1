"""kubectl and Helm, as the tests of the chart use them."""

import json

from tests.across.containers.cluster import REPOSITORY, TIMEOUT
from tests.across.containers.shell import WAIT_S, eventually, run
from tests.harness.wait import wait_until

CHART = "charts/pilotfish"
IMAGE = {"repository": REPOSITORY, "tag": "local"}
HELM_3 = "/state/helm3/bin/helm"


def kubectl(arguments, stdin=""):
    return run(f"kubectl {arguments}", stdin)


def get(arguments):
    return json.loads(kubectl(f"get {arguments} --output json"))


def helm(arguments, program="helm", stdin=""):
    return run(f"{program} --namespace pilotfish {arguments}", stdin)


def wait(condition, what):
    return wait_until(condition, what, WAIT_S, interval_s=1)


def create_namespace(name):
    """Its pods get sidecars."""
    run(f"kubectl create namespace {name} && kubectl label namespace {name} pilotfish.io/inject=enabled")
    eventually(f"kubectl --namespace {name} get serviceaccount default")


def rolled_out(namespace, *names):
    for name in names:
        kubectl(f"-n {namespace} rollout status deployment/{name} {TIMEOUT}")


def _dry_run(namespace, annotations=None, container=None, **spec):
    spec["containers"] = [{"name": "app", "image": "app", **(container or {})}]
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "dry-run", "annotations": annotations}, "spec": spec}
    return f"kubectl -n {namespace} create --dry-run=server --output json --filename -", json.dumps(pod)


def admit(namespace, annotations=None, container=None, **spec):
    """A pod as the API server would store it."""
    return json.loads(run(*_dry_run(namespace, annotations, container, **spec)))


def await_injection(namespace):
    command, pod = _dry_run(namespace)
    eventually(command, '"name": "pilotfish"', pod)
