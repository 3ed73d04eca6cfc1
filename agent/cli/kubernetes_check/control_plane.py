"""Checks that the chart's own workloads are ready, and that the API server gets pods injected."""

import json
from collections.abc import Iterable, Iterator
from typing import Final

from agent import __version__
from agent.cli.kubectl import Kubectl, KubectlError
from agent.cli.kubernetes_check.finding import ClusterFinding, error, finding, warning
from agent.cli.kubernetes_check.objects import annotations_of, labels_of, subject_of
from agent.cli.kubernetes_check.release import VERSION_LABEL, Release
from agent.fleet.injector import constants
from agent.fleet.injector.policy import Namespace

_RESTRICTED: Final = {
    "runAsNonRoot": True,
    "allowPrivilegeEscalation": False,
    "capabilities": {"drop": ["ALL"]},
    "seccompProfile": {"type": "RuntimeDefault"},
}
_UNREACHABLE: Final = (
    "If the injector is ready, allow the API server to reach its pods on port 15443, and look for errors in the certificate Job's log."
)


def check_workloads(release: Release) -> Iterator[ClusterFinding]:
    version = labels_of(release.webhook).get(VERSION_LABEL, __version__)
    if version != __version__:
        what = f"runs version {version}, but this command is {__version__} and may misjudge it"
        yield warning("version", release.subject, what, "Use the same version for both.")
    if release.subject not in map(subject_of, release.workloads):
        yield error("control-plane", release.subject, "does not exist", "Run `helm upgrade` again.")
    for workload in release.workloads:
        subject, status = subject_of(workload), workload.get("status") or {}
        if workload["kind"] == "DaemonSet":
            ready, wanted = status.get("numberReady", 0), status.get("desiredNumberScheduled", 0)
        else:
            ready, wanted = status.get("readyReplicas", 0), workload["spec"]["replicas"]
        namespace, _, name = subject.partition("/")
        if wanted == 0 and subject == release.subject:
            yield error("control-plane", subject, "is scaled to zero", f"Run `kubectl -n {namespace} scale {name} --replicas=2`.")
        elif ready < wanted:
            has_lost_quorum = workload["kind"] == "StatefulSet" and ready <= wanted // 2
            do = f"See `kubectl -n {namespace} describe {name}` and `kubectl -n {namespace} logs {name}`."
            yield finding("control-plane", subject, f"{ready} of {wanted} pods are ready", do, grave=ready == 0 or has_lost_quorum)


def check_injection(kubectl: Kubectl, release: Release, namespaces: Iterable[Namespace]) -> Iterator[ClusterFinding]:
    """Create a pod as a dry run. Only that shows whether the API server can reach the injector and trusts its certificate."""
    namespace = next((one.name for one in namespaces if release.selects(one.labels, {})), None)
    if namespace is None:
        do = f"Run `kubectl label namespace NAME {constants.INJECT}=enabled`, and restart its workloads."
        yield warning("no-namespace", "", "none of the checked namespaces is labelled for injection", do)
        return
    container = {"name": "check", "image": release.config.image, "securityContext": _RESTRICTED}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"generateName": "pilotfish-check-"}, "spec": {"containers": [container]}}
    options = ("--dry-run=server", "--validate=false", f"--namespace={namespace}", "--output=json", "--filename=-")
    try:
        created = json.loads(kubectl.run("create", *options, stdin=json.dumps(pod)))
    except KubectlError as failure:
        reason = str(failure)
        if 'pilotfish.io" denied' in reason:
            yield error("injection", release.subject, f"refuses new pods in {namespace}: {reason}", "Correct what the message names.")
        elif 'pilotfish.io": failed to call' in reason:
            yield error("injection", release.subject, f"new pods in {namespace} are refused: {reason}", _UNREACHABLE)
        else:  # a quota, a policy, or a read-only role
            what = f"injection was not tested, because a dry run in {namespace} failed: {reason}"
            yield warning("injection-untested", release.subject, what, "Create a pod there, and see that it gets an agent.")
        return
    if constants.INJECTED not in annotations_of(created):
        yield error("injection", release.subject, f"a new pod in {namespace} would get no agent", _UNREACHABLE)
