"""Checks the control plane: its workloads, injection, its certificates, and the CA of the workloads, which pods may have lost."""

import base64
import json
from collections.abc import Iterable, Iterator
from datetime import UTC, datetime
from typing import Final

import msgspec
from cryptography import x509

from agent import __version__
from agent.cli.kubectl import Kubectl, KubectlError
from agent.cli.kubernetes_check.objects import (
    ClusterFinding,
    Object,
    Pod,
    Pods,
    annotations_of,
    error,
    finding,
    labels_of,
    subject_of,
    warning,
)
from agent.cli.kubernetes_check.release import VERSION_LABEL, Release
from agent.fleet.identity.authority import Authority, external_root, shares_root
from agent.fleet.injector import constants
from agent.fleet.injector.issuer import STATE_KEY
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
WARNING_S: Final = 30 * 86_400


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
        if wanted == 0 and workload["kind"] != "DaemonSet":
            do = f"Run `kubectl -n {namespace} scale {name} --replicas=N`, with the number in your Helm values."
            yield error("control-plane", subject, "is scaled to zero", do)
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


def check_serving_certificates(kubectl: Kubectl, release: Release, now: float) -> Iterator[ClusterFinding]:
    """Those that the control plane mounts. `kubectl` prints only the certificate of each Secret."""
    volumes = [volume for workload in release.workloads for volume in workload["spec"]["template"]["spec"].get("volumes") or ()]
    for name in sorted({volume["secret"]["secretName"] for volume in volumes if "secret" in volume}):
        options = (f"--namespace={release.namespace}", "--ignore-not-found", r"--output=jsonpath={.data.tls\.crt}")
        if encoded := kubectl.run("get", "secret", name, *options):
            subject = f"{release.namespace}/secret/{name}"
            do = "Renew it. If the chart made it, read the log of its certificate Job, or the status of cert-manager's Certificate."
            try:
                certificate = x509.load_pem_x509_certificate(base64.b64decode(encoded))
            except ValueError:
                yield error("certificate", subject, "tls.crt is not a PEM certificate", do)
            else:
                yield from _check_expiry(subject, "the certificate", certificate, certificate.not_valid_after_utc.timestamp(), now, do)


def check_authority(kubectl: Kubectl, release: Release, pods: Pods, now: float) -> Iterator[ClusterFinding]:
    issuer = release.config.issuer
    if issuer is None:
        return
    log = f"Read `kubectl -n {release.namespace} logs deployment/{release.injector}`."
    subject, secret = _secret(kubectl, issuer.secret)
    try:
        authority = msgspec.json.decode(_file(secret, STATE_KEY), type=Authority)
    except msgspec.DecodeError:
        yield error("ca", subject, "holds no CA, so the issuer may be unable to sign", log)
        return
    for pod in pods.all:
        if _predates(pod, authority, secret, release):
            yield error("discarded-ca", pod.workload, "trusts a CA that has been discarded", pod.restart)
    root, do = authority.roots[-1], f"The injector should have rotated it. {log}"
    if issuer.ca_secret:
        subject, own = _secret(kubectl, issuer.ca_secret)
        do = "Put a new CA into this Secret."
        try:
            root = external_root(_file(own, "tls.crt"), _file(own, "tls.key"), _file(own, "ca.crt"), now)
        except ValueError as problem:
            yield error("ca", subject, f"the issuer cannot use this CA: {problem if own else 'the Secret does not exist'}", do)
            return
    yield from _check_expiry(subject, "the CA", x509.load_pem_x509_certificate(root.certificate.encode()), root.expires, now, do)


def _predates(pod: Pod, authority: Authority, secret: Object, release: Release) -> bool:
    """Whether the pod got its certificate from an earlier CA. One that has followed a rotation is younger than the Secret."""
    created = secret["metadata"]["creationTimestamp"]
    if issuer := pod.identity.get("issuer"):
        is_older = pod.manifest["metadata"]["creationTimestamp"] <= created
        return (
            is_older
            and f"//{release.injector}.{release.namespace}." in issuer["url"]
            and not shares_root(issuer["trust_bundle"], authority.bundle())
        )
    # The chart's own pods mount the Secret, so they started after it was first created. A restored Secret has older roots.
    sources = [one for volume in pod.manifest["spec"].get("volumes") or () for one in (volume.get("projected") or {}).get("sources") or ()]
    if pod.namespace != release.namespace or secret["metadata"]["name"] not in ((one.get("secret") or {}).get("name") for one in sources):
        return False
    limit = min(_seconds(created), authority.roots[0].created - 1)
    starts = [((one.get("state") or {}).get("running") or {}).get("startedAt") for one in pod.statuses()]
    return any(start and _seconds(start) < limit for start in starts)


def _seconds(timestamp: str) -> float:
    return datetime.fromisoformat(timestamp).timestamp()


def _check_expiry(subject: str, name: str, certificate: x509.Certificate, expires: float, now: float, do: str) -> Iterator[ClusterFinding]:
    """Issuers renew with a third of the lifetime left, so a short-lived certificate is only late well after that."""
    date = f"{datetime.fromtimestamp(expires, UTC):%Y-%m-%d %H:%M} UTC"
    if expires <= now:
        yield error("expiry", subject, f"{name} expired on {date}", do)
    elif expires - now < min(WARNING_S, (expires - certificate.not_valid_before_utc.timestamp()) / 4):
        yield warning("expiry", subject, f"{name} expires on {date}", do)


def _secret(kubectl: Kubectl, reference: str) -> tuple[str, Object]:
    namespace, _, name = reference.partition("/")
    return f"{namespace}/secret/{name}", kubectl.find("secret", namespace, name) or {}


def _file(secret: Object, name: str) -> bytes:
    return base64.b64decode((secret.get("data") or {}).get(name, ""))
