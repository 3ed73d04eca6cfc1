"""The fields of a pod that prediction and recovery need, and its usage against its limits."""

from collections.abc import Mapping
from datetime import datetime
from typing import Final

from msgspec import Struct, field

from agent.coordinator.anomaly.observations import Failure
from agent.coordinator.failure.pod_usage import PodUsage
from agent.coordinator.scaling.pod_metrics import SIDECAR, MeasuredPod
from agent.core.quantities import amount
from agent.runtime.reflector import Metadata, Resource

TEMPLATE_HASH: Final = "pod-template-hash"
REVISION_LABELS: Final = (TEMPLATE_HASH, "controller-revision-hash")
WHOLE_POD: Final = "memory:(pod)"
"""The signal for a limit in the pod's own `resources`."""


def _quantity(quantities: Mapping[str, str], name: str) -> float:
    return float(amount(quantities.get(name)) or 0)


class _Owner(Struct):
    kind: str
    name: str


class _Metadata(Metadata):
    owner_references: tuple[_Owner, ...] = ()

    def __post_init__(self) -> None:
        self.labels = {name: value for name, value in self.labels.items() if name in REVISION_LABELS}
        self.annotations = {}


class _Resources(Struct, frozen=True):
    limits: dict[str, str] = {}
    requests: dict[str, str] = {}


class _Container(Struct, rename="camel"):
    name: str
    resources: _Resources = _Resources()
    restart_policy: str = ""

    @property
    def cores(self) -> float:
        """Without a limit, a container can use more than it requests."""
        return _quantity(self.resources.limits, "cpu") or max(_quantity(self.resources.requests, "cpu"), 1.0)


def _signal(container: _Container, application: list[_Container]) -> str:
    return "memory" if container is application[0] else f"memory:{container.name}"


class _Spec(Struct, rename="camel"):
    containers: tuple[_Container, ...]
    init_containers: tuple[_Container, ...] = ()
    resources: _Resources = _Resources()


class _Running(Struct, rename="camel"):
    started_at: datetime | None = None


class _Terminated(Struct, rename="camel"):
    reason: str = ""
    finished_at: datetime | None = None


class _State(Struct):
    running: _Running | None = None
    terminated: _Terminated | None = None


class _ContainerStatus(Struct, rename="camel"):
    name: str
    restart_count: int = 0
    state: _State = field(default_factory=_State)
    last_state: _State = field(default_factory=_State)

    @property
    def oom_killed_at(self) -> datetime | None:
        ends = (self.state.terminated, self.last_state.terminated)
        return next((end.finished_at for end in ends if end is not None and end.reason == "OOMKilled"), None)

    def was_running_at(self, moment: datetime | None) -> bool:
        running = self.state.running
        return running is not None and (moment is None or running.started_at is None or running.started_at < moment)


class _Condition(Struct):
    type: str
    status: str


class _Status(Struct, rename="camel"):
    conditions: tuple[_Condition, ...] = ()
    container_statuses: tuple[_ContainerStatus, ...] = ()
    init_container_statuses: tuple[_ContainerStatus, ...] = ()


class Pod(Resource):
    metadata: _Metadata
    spec: _Spec
    status: _Status = field(default_factory=_Status)

    @property
    def is_ready(self) -> bool:
        return _Condition("Ready", "True") in self.status.conditions

    @property
    def workload(self) -> str:
        """The name of its Deployment or ReplicaSet. Other controllers' pods may not be interchangeable, so they have none."""
        replica_set = next((owner.name for owner in self.metadata.owner_references if owner.kind == "ReplicaSet"), "")
        return replica_set.removesuffix(f"-{self.metadata.labels.get(TEMPLATE_HASH, '')}")

    @property
    def revision(self) -> str:
        return next((self.metadata.labels[name] for name in REVISION_LABELS if name in self.metadata.labels), "")

    def _containers(self) -> list[_Container]:
        native_sidecars = [one for one in self.spec.init_containers if one.restart_policy == "Always"]
        return [*self.spec.containers, *native_sidecars]

    def oom_kills(self) -> dict[str, Failure]:
        """The latest OOM kill that the pod's status still shows, by signal."""
        containers = self._containers()
        application = [one for one in containers if one.name != SIDECAR] or containers
        killed_at = {one.name: one.oom_killed_at for one in (*self.status.container_statuses, *self.status.init_container_statuses)}
        kills = {}
        for container in application:
            if (moment := killed_at.get(container.name)) is None:
                continue
            signal, limit = _signal(container, application), _quantity(container.resources.limits, "memory")
            if not limit:
                signal, limit = WHOLE_POD, _quantity(self.spec.resources.limits, "memory")
            kills[signal] = Failure(moment.timestamp(), limit, self.revision)
        return kills

    def usage(self, measured: MeasuredPod | None, problem: str = "") -> PodUsage:
        """Kubernetes enforces each container's limit separately, so each is a signal."""
        containers = self._containers()
        if len(containers) == 1:
            return PodUsage(single_container=True)
        application = [one for one in containers if one.name != SIDECAR]
        statuses = [one for one in (*self.status.container_statuses, *self.status.init_container_statuses) if one.name != SIDECAR]
        restarts = sum(status.restart_count for status in statuses)
        if measured is None:
            return PodUsage(restarts=restarts, problem=problem)
        # For a while after a restart, the metrics still describe the previous container.
        current = {status.name for status in statuses if status.was_running_at(measured.timestamp)}
        used = {one.name: one.usage for one in measured.containers if one.name in current}
        values: dict[str, float] = {}
        for container in application:
            if container.name not in used:
                continue
            signal = _signal(container, application)
            values[signal] = _quantity(used[container.name], "memory")
            if limit := _quantity(container.resources.limits, "memory"):
                values[f"{signal}_limit"] = limit
            values["cpu"] = max(values.get("cpu", 0.0), _quantity(used[container.name], "cpu") / container.cores)
        if values and (limit := _quantity(self.spec.resources.limits, "memory")):
            values[WHOLE_POD] = sum(_quantity(one.usage, "memory") for one in measured.containers)
            values[f"{WHOLE_POD}_limit"] = limit
        return PodUsage(values=values, restarts=restarts)
