"""A one-node Kubernetes cluster in the node, and the objects that the tests put into it."""

import json
import os
from contextlib import contextmanager
from pathlib import Path

import yaml

from tests.across.containers.shell import COMPILE, NODE, WAIT_S, attempt, control_node, run
from tests.harness.agent import ROOT
from tests.harness.cluster.mesh import KEY
from tests.harness.tutorial import Terminal

REPOSITORY = "registry.example/pilotfish"
FULL = f"{REPOSITORY}:local"
SLIM = f"{REPOSITORY}:local-slim"
GAME = "registry.example/roleplay:local"
TIMEOUT = f"--timeout {WAIT_S}s"
GAME_VALUES = "examples/roleplay/deploy/values.yaml"
RESTRICTED = "pod-security.kubernetes.io/enforce=restricted"
UNPRIVILEGED = {
    "runAsNonRoot": True,
    "runAsUser": 1000,
    "allowPrivilegeEscalation": False,
    "capabilities": {"drop": ["ALL"]},
    "seccompProfile": {"type": "RuntimeDefault"},
}
_SMALL = {"resources": {"requests": {"cpu": "100m"}}}
NODE_VALUES = {
    "gateway": {"service": {"type": "ClusterIP"}, **_SMALL},  # the node has no load balancer, and may have only two cores
    "platform": _SMALL,
    "monitoring": {"monitors": False, "rules": False},  # their CRDs are not installed
}
# What a reader's commands need in a node without a registry, a route out or an installed `pilotfish`.
WRAPPERS = f"""
docker() {{
  case $1 in
    build) command docker build --network host --build-arg PILOTFISH_COMPILE={COMPILE} "${{@:2}}" ;;
    push) command docker save "$2" | ctr --namespace k8s.io images import - ;;
  esac
}}
helm() {{
  case " $* " in
    *" install "*) command helm "$@" {TIMEOUT} --values /state/k8s/values.json ;;
    *) command helm "$@" ;;
  esac
}}
kubectl() {{ sed 's/imagePullPolicy: Always/imagePullPolicy: Never/' | command kubectl "$@"; }}
pilotfish() {{
  command docker run --rm --network host --user 0 --volume /state:/state:ro --env PILOTFISH_TOKEN --env KUBECONFIG \\
    --env PATH=/opt/pilotfish/bin:/state/env/bin {FULL} "$@"
}}
"""


@contextmanager
def new_cluster(name, *images):
    """Afterwards, the pods' status and logs are in `log/NAME.log`. The full image brings the slim one, for sidecars."""
    if FULL in images and SLIM not in images:
        images = (*images, SLIM)
    try:
        run(f"tests/across/containers/node/cluster.sh {' '.join(images)}")
        run("cat > /state/k8s/values.json", json.dumps(NODE_VALUES))
        yield
    finally:
        save_logs(name)
        control_node("reset")


def save_logs(name):
    attempt(f"(kubectl get pods,events --all-namespaces; tail --lines 200 /var/log/pods/*/*/*.log) > /state/log/{name}.log")


def terminal(name):
    """A reader's shell in the node, in the root of the checkout."""
    logs = Path(os.environ["STATE"], "log", name)
    logs.mkdir(exist_ok=True)
    (logs / "wrappers.sh").write_text(WRAPPERS)
    return Terminal(ROOT, os.environ, logs, 4 * WAIT_S, (NODE, "exec", "env", f"BASH_ENV={logs}/wrappers.sh"))


def apply(namespace, *objects):
    run(f"kubectl --namespace {namespace} apply --filename -", yaml.safe_dump_all(objects))


def create_secret(name, namespace="pilotfish", **data):
    apply(namespace, {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": data})


def create_keyring(namespace="pilotfish"):
    create_secret("pilotfish-keys", namespace, **{"keyring.json": json.dumps([KEY])})


def pod(name, container, annotations=None, **spec):
    """A pod that meets the restricted Pod Security Standard, unless `container` has its own security context."""
    named = {f"pilotfish.io/{key}": value for key, value in (annotations or {}).items()}
    application = {"name": "app", "securityContext": UNPRIVILEGED, **container}
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": name, "labels": {"app": name}, "annotations": named},
        "spec": {"containers": [application], "terminationGracePeriodSeconds": 2, **spec},
    }


def service(name, port, target_port):
    spec = {"selector": {"app": name}, "ports": [{"port": port, "targetPort": target_port}]}
    return {"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec}


def schemaless_crd(group, kind):
    """Tests must spell out the fields that the real CRD would default."""
    plural, schema = f"{kind.lower()}s", {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    version = {"name": "v1", "served": True, "storage": True, "subresources": {"status": {}}, "schema": schema}
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": f"{plural}.{group}", "annotations": {"api-approved.kubernetes.io": "unapproved, for tests"}},
        "spec": {"group": group, "scope": "Namespaced", "names": {"plural": plural, "kind": kind}, "versions": [version]},
    }


def restart_counts():
    """The containers that have restarted, by pod and name."""
    pods = json.loads(run("kubectl get pods --all-namespaces --output json"))["items"]
    return {
        (one["metadata"]["name"], container["name"]): container["restartCount"]
        for one in pods
        for kind in ("initContainerStatuses", "containerStatuses")
        for container in one["status"].get(kind, ())
        if container["restartCount"]
    }


def await_rollouts(namespace):
    run(f"kubectl --namespace {namespace} rollout status deployments,statefulsets,daemonsets {TIMEOUT}")
