"""Reads what the checks need from Kubernetes objects, and describes a finding about one."""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Final

import msgspec

from agent.cli.doctor.finding import Finding
from agent.core.identity.policy import ANONYMOUS
from agent.fleet.injector import constants
from agent.fleet.injector.findings import running_pod
from agent.fleet.injector.record import read_record
from agent.fleet.ports import in_ranges

Object = dict[str, Any]
_RESTARTABLE: Final = ("deployment", "statefulset", "daemonset")


def subject_of(item: Object) -> str:
    return f"{item['metadata']['namespace']}/{item['kind'].lower()}/{item['metadata']['name']}"


def labels_of(item: Object) -> dict[str, str]:
    return item["metadata"].get("labels") or {}


def annotations_of(item: Object) -> dict[str, str]:
    return item["metadata"].get("annotations") or {}


def template_of(item: Object) -> Object:
    """A workload's pod template. It is empty for other kinds."""
    spec = item.get("spec") or {}
    job_spec = (spec.get("jobTemplate") or {}).get("spec")
    return {"metadata": {}, **((job_spec or spec).get("template") or {})}


def selects(selector: Object | None, labels: Mapping[str, str]) -> bool:
    """Evaluate a LabelSelector. An empty one selects everything."""
    selector = selector or {}
    expressions = selector.get("matchExpressions") or ()
    return (selector.get("matchLabels") or {}).items() <= labels.items() and all(_holds(one, labels) for one in expressions)


def _holds(expression: Object, labels: Mapping[str, str]) -> bool:
    operator, value = str(expression["operator"]), labels.get(expression["key"])
    if operator in ("Exists", "DoesNotExist"):
        return (value is not None) == (operator == "Exists")
    return (value in (expression.get("values") or ())) == (operator == "In")


class Pod:
    """A pod as it runs, whatever its annotations ask for now."""

    def __init__(self, manifest: Object) -> None:
        self.manifest = manifest
        self.namespace: str = manifest["metadata"]["namespace"]
        self.name: str = manifest["metadata"]["name"]
        self.labels = labels_of(manifest)
        self.annotations = annotations_of(manifest)
        self._containers = {one["name"]: one for one in (*(manifest["spec"].get("initContainers") or ()), *manifest["spec"]["containers"])}
        self.container_names = tuple(self._containers)
        self.running = running_pod(manifest)
        self.record = read_record(self.running.environ)
        self.agent = self._containers.get(constants.AGENT) if self.running.has_agent else None
        self.is_redirected = constants.REDIRECT in self._containers
        rules = (self.identity.get("authorization") or {}).get("rules") or ()
        self.callers: tuple[str, ...] = tuple(caller for rule in rules for caller in rule["callers"])
        """Empty if it admits every caller."""

    def variable(self, name: str) -> str:
        """The value of one of the agent's environment variables."""
        return next((one.get("value", "") for one in (self.agent or {}).get("env") or () if one["name"] == name), "")

    @cached_property
    def identity(self) -> Object:
        """The agent's `identity` section."""
        with suppress(ValueError):  # no mTLS, or a handwritten container
            return msgspec.json.decode(self.variable("PILOTFISH_IDENTITY"), type=Object)
        return {}

    @property
    def mtls(self) -> str:
        return str(self.identity.get("mode", "disabled"))

    @property
    def refuses_plaintext(self) -> bool:
        return self.mtls == "strict" or (bool(self.callers) and ANONYMOUS not in self.callers)

    @property
    def metrics(self) -> str:
        """The port and path of the application's metrics, if the agent relays them."""
        return str(self.record.settings.get("metrics", "")) if self.record else self.annotations.get(constants.METRICS, "")

    @property
    def inbound_port(self) -> int:
        return int(self.variable("PILOTFISH_APPLICATION_ENDPOINTS").rpartition(":")[2] or 0)

    def guards(self, port: int) -> bool:
        """Whether mTLS applies to connections to this port."""
        if self.mtls == "disabled" or port in constants.OWN_PORTS:
            return self.mtls != "disabled" and port == constants.INGRESS_PORT
        return self.is_redirected and not in_ranges(port, self.identity.get("excluded_ports") or ())

    def port(self, reference: int | str | None) -> int:
        """The number of a port that may be given by name, or 0 if the pod has no such name."""
        if isinstance(reference, int):
            return reference
        return next((one["containerPort"] for one in self.ports() if reference and one.get("name") == reference), 0)

    def ports(self) -> list[Object]:
        return [port for container in self._containers.values() for port in container.get("ports") or ()]

    def statuses(self) -> list[Object]:
        status = self.manifest.get("status") or {}
        return [*(status.get("initContainerStatuses") or ()), *(status.get("containerStatuses") or ())]

    @cached_property
    def _owner(self) -> tuple[str, str]:
        owners = [one for one in self.manifest["metadata"].get("ownerReferences") or () if one.get("controller")]
        if not owners:
            return "pod", self.name
        kind, name = owners[0]["kind"].lower(), owners[0]["name"]
        suffix = f"-{self.labels.get('pod-template-hash')}"
        return ("deployment", name.removesuffix(suffix)) if kind == "replicaset" and name.endswith(suffix) else (kind, name)

    @property
    def workload(self) -> str:
        return "/".join((self.namespace, *self._owner))

    @property
    def restart(self) -> str:
        """How to replace the pod."""
        kind, name = self._owner
        if kind in _RESTARTABLE:
            return f"Run `kubectl -n {self.namespace} rollout restart {kind}/{name}`."
        if kind == "job":
            return "Let the Job finish; later pods get the current settings."
        return f"Run `kubectl -n {self.namespace} delete pod {self.name}`" + (", and create it again." if kind == "pod" else ".")


class Pods:
    """The cluster's pods that have neither ended nor been deleted."""

    def __init__(self, manifests: Iterable[Object]) -> None:
        self.all = [pod for pod in map(Pod, manifests) if pod.running.is_active]
        self._by_namespace: defaultdict[str, list[Pod]] = defaultdict(list)
        for pod in self.all:
            self._by_namespace[pod.namespace].append(pod)

    def behind(self, service: Object) -> list[Pod]:
        selector = service["spec"].get("selector")
        if not selector or service["spec"].get("type") == "ExternalName":
            return []
        return [pod for pod in self._by_namespace[service["metadata"]["namespace"]] if selector.items() <= pod.labels.items()]


def target_port(pod: Pod, service_port: Object) -> int:
    return pod.port(service_port.get("targetPort") or service_port["port"])


def workloads(pods: Iterable[Pod]) -> str:
    return ", ".join(sorted({pod.workload for pod in pods}))


@dataclass(frozen=True, slots=True)
class ClusterFinding(Finding):
    check: str
    """A stable name for scripts."""
    object: str
    """``NAMESPACE/KIND/NAME``, ``namespace/NAME``, or empty for the cluster."""


def error(check: str, subject: str, what: str, do: str) -> ClusterFinding:
    return finding(check, subject, what, do, grave=True)


def warning(check: str, subject: str, what: str, do: str) -> ClusterFinding:
    return finding(check, subject, what, do, grave=False)


def finding(check: str, subject: str, what: str, do: str, *, grave: bool) -> ClusterFinding:
    return ClusterFinding(grave, f"{subject}: {what}" if subject else what, do, check, subject)


def not_checked(part: str, reason: object) -> ClusterFinding:
    """An error, because a check that could not look must not pass."""
    return error("not-checked", "", f"cannot check {part}: {reason}", "Run the check again, with a role that may read them.")
