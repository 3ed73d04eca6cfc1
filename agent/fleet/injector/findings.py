"""Compares a running pod with what it would get if it were created now. Does no I/O."""

from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final, NamedTuple

import msgspec
from msgspec import Struct, field

from agent.fleet.injector import constants
from agent.fleet.injector.annotations import FIELDS, OTHERS, BadPod, is_wanted
from agent.fleet.injector.config import InjectorConfig, SidecarConfig
from agent.fleet.injector.pod import unsupported_reason
from agent.fleet.injector.pod_warnings import unused_annotations
from agent.fleet.injector.policy import Namespace, asks_for_protection, check_namespace, effective_settings, has_floor
from agent.fleet.injector.record import own_annotations, read_record, record_of
from agent.fleet.injector.workload import workload_name
from agent.fleet.kubernetes.reflector import Metadata, Resource

_KEPT_VARIABLES: Final = (constants.RECORD, constants.SAVED_ANNOTATIONS)


class Finding(NamedTuple):
    """`reason` is that of the Event: SidecarMissing, RestartNeeded, InvalidAnnotation or AnnotationIgnored."""

    reason: str
    message: str
    """Includes the remedy."""
    may_be_intended: bool = False


class _Variable(Struct):
    name: str
    value: str = ""


class _Container(Struct):
    name: str
    command: list[str] | None = None
    env: list[_Variable] | None = None


class _Spec(Struct, rename="camel"):
    containers: list[_Container] | None = None
    init_containers: list[_Container] | None = None
    host_network: bool = False
    node_selector: dict[str, str] | None = None
    os: dict[str, str] | None = None


class _ContainerStatus(Struct, rename="camel"):
    name: str
    restart_count: int = 0


class _Status(Struct, rename="camel"):
    phase: str = ""
    init_container_statuses: list[_ContainerStatus] | None = None
    container_statuses: list[_ContainerStatus] | None = None
    """Both lists are dropped after decoding."""
    has_agent_restarted: bool = False

    def __post_init__(self) -> None:
        containers = (*(self.init_container_statuses or ()), *(self.container_statuses or ()))
        self.has_agent_restarted = any(one.name == constants.AGENT and one.restart_count for one in containers)
        self.init_container_statuses = self.container_statuses = None


class _PodMetadata(Metadata, rename="camel"):
    deletion_timestamp: str | None = None
    owner_references: list[dict[str, Any]] | None = None
    """Dropped after decoding."""
    is_mirror: bool = False
    workload: str = ""

    def __post_init__(self) -> None:
        self.is_mirror = constants.MIRROR in self.annotations
        self.workload = workload_name({"name": self.name, "labels": self.labels, "ownerReferences": self.owner_references})
        self.owner_references = None
        super().__post_init__()


class RunningPod(Resource):
    """The few fields that findings need, because the injector holds one for every pod of the cluster."""

    metadata: _PodMetadata
    spec: _Spec | None = None
    """Dropped after decoding."""
    status: _Status = field(default_factory=_Status)
    environ: dict[str, str] = field(default_factory=dict)
    """The agent's variables that describe its injection."""
    unsupported: str = ""
    """Why it cannot have an agent."""
    is_backup: bool = False
    """One of the chart's backup Jobs, which accept no connections."""

    def __post_init__(self) -> None:
        spec, self.spec = self.spec or _Spec(), None
        self.unsupported = unsupported_reason({"hostNetwork": spec.host_network, "nodeSelector": spec.node_selector, "os": spec.os})
        self.is_backup = [(one.command or [])[:2] for one in spec.containers or ()] == [["pilotfish", "backup"]]
        for container in (*(spec.init_containers or ()), *(spec.containers or ())):
            if container.name == constants.AGENT:
                environ = {variable.name: variable.value for variable in container.env or ()}
                self.environ = {name: environ[name] for name in _KEPT_VARIABLES if name in environ}

    @property
    def has_ended(self) -> bool:
        return self.status.phase in ("Succeeded", "Failed")

    @property
    def is_active(self) -> bool:
        return not self.has_ended and not self.metadata.deletion_timestamp

    @property
    def has_agent(self) -> bool:
        return constants.INJECTED in self.metadata.labels

    @property
    def annotations(self) -> dict[str, str]:
        """Ours, as the pod's author wrote them."""
        own = own_annotations(self.metadata.annotations, self.environ)
        if self.has_agent and constants.RECORD not in self.environ:
            own.pop(constants.EXCLUDE_INBOUND_PORTS, None)  # without a record, the injector's ports cannot be told from the author's
        return own


def running_pod(pod: dict[str, Any]) -> RunningPod:
    """Convert a Pod from the API server."""
    return msgspec.convert(pod, RunningPod)


def pod_findings(pod: RunningPod, namespace: Namespace, config: InjectorConfig, agent_config: str) -> list[Finding]:
    """What an operator should know about a pod. `config` and `agent_config` come from `policy.for_namespace`."""
    if not pod.is_active or pod.metadata.is_mirror:
        return []
    if not pod.has_agent:
        return list(_without_agent(pod, namespace, config))
    try:
        settings = effective_settings(pod.annotations, namespace, config)
    except BadPod as error:
        return [Finding("InvalidAnnotation", f"A new pod with these annotations would be refused: {error}.")]
    found = [Finding("AnnotationIgnored", f"{text}.") for text in unused_annotations(pod.annotations, settings)]
    changes = _changes(pod, settings, config, agent_config)
    if _has_opted_out(pod):
        changes = [f"{constants.INJECT} is false"]
    if changes:
        found.append(Finding("RestartNeeded", f"Recreate the pod to apply these changes: {'; '.join(changes)}."))
    return found


def _has_opted_out(pod: RunningPod) -> bool:
    with suppress(BadPod):  # a misspelt value is no opt-out
        return not is_wanted(pod.metadata.annotations, pod.metadata.labels)
    return False


def _without_agent(pod: RunningPod, namespace: Namespace, config: InjectorConfig) -> Iterator[Finding]:
    if pod.metadata.labels.get(constants.MTLS) == "true" or pod.is_backup:
        return  # one of the chart's own pods
    annotations = pod.annotations
    obstacle = f"{constants.INJECT} is false" if _has_opted_out(pod) else pod.unsupported
    has_opted_in = constants.INJECT in annotations or constants.INJECT in pod.metadata.labels
    if obstacle and has_floor(namespace, config):
        yield Finding("SidecarMissing", f"The namespace enforces mTLS, but this pod has no Pilotfish agent: {obstacle}.")
    elif not obstacle and namespace.is_labelled:
        message = "The namespace is labelled for injection, but this pod was created without a Pilotfish agent. Recreate the pod."
        yield Finding("SidecarMissing", message)
    elif not obstacle and (has_opted_in or asks_for_protection(annotations, SidecarConfig())):
        yield Finding("SidecarMissing", "This pod asks for a Pilotfish agent, but was created without one. Recreate the pod.")
    elif ignored := sorted(name for name in annotations if name.startswith(constants.PREFIX) and name not in OTHERS):
        cause = obstacle or f"label the namespace {constants.INJECT}=enabled, and recreate the pod"
        yield Finding(
            "AnnotationIgnored", f"{', '.join(ignored)} has no effect, because the pod has no Pilotfish agent: {cause}.", bool(obstacle)
        )


def _changes(pod: RunningPod, settings: SidecarConfig, config: InjectorConfig, agent_config: str) -> list[str]:
    """The differences that only a new pod can apply."""
    applied, wanted = read_record(pod.environ), record_of(settings, config, agent_config)
    if applied is None:
        return ["the agent is from an earlier release"]
    follows_callers = "mtls" in applied.settings and config.discovery is not None
    built_in = SidecarConfig()
    changes = []
    for name in built_in.__struct_fields__:
        before, after = (record.settings.get(name, getattr(built_in, name)) for record in (applied, wanted))
        if before != after and not (name == "allow_callers" and follows_callers):
            changes.append(_change(name, before, after))
    if applied.image != wanted.image and not settings.image:
        changes.append(f"the agent's image is {applied.image}, not {wanted.image}")
    if applied.agent_config != wanted.agent_config:
        changes.append("the chart's configuration for agents is newer")
    return changes


def _change(field_name: str, before: object, after: object) -> str:
    texts = [",".join(value) if isinstance(value, list | tuple) else str(value) for value in (before, after)]
    return f"{field_name.replace('_', '-')} is {texts[0] or 'unset'}, not {texts[1] or 'unset'}"


def namespace_findings(namespace: Namespace, config: InjectorConfig) -> list[Finding]:
    """What an operator should know about a Namespace's annotations."""
    try:
        check_namespace(namespace, config)
    except BadPod as error:
        return [Finding("InvalidAnnotation", f"{error}.")]
    remedy = f"Label it {constants.INJECT}=enabled."
    found = []
    if (label := namespace.labels.get(constants.INJECT)) not in (None, "enabled", "true", "disabled", "false"):
        found.append(Finding("AnnotationIgnored", f"The label {constants.INJECT} is {label!r}, expected enabled or disabled."))
    for name in sorted(namespace.labels.keys() & {*FIELDS, constants.ENFORCE}):
        found.append(Finding("AnnotationIgnored", f"{name} has no effect as a label. Make it an annotation."))
    for name in sorted(OTHERS & namespace.annotations.keys()):
        if namespace.annotations[name] != namespace.labels.get(name):
            advice = f" {remedy}" if name == constants.INJECT else ""
            found.append(Finding("AnnotationIgnored", f"{name} has no effect as an annotation of a Namespace.{advice}"))
    if (namespace.pod_defaults or constants.ENFORCE in namespace.annotations) and not namespace.is_labelled:
        is_protected = has_floor(namespace, config) or asks_for_protection(namespace.annotations, SidecarConfig())
        others = "are refused" if is_protected else "get no agent"
        message = f"The annotations of namespace {namespace.name} reach only pods that opt in, and other new pods {others}. {remedy}"
        found.append(Finding("AnnotationIgnored", message, may_be_intended=True))
    return found
