"""The fields of a Kubernetes pod that the coordinator keeps."""

from datetime import datetime
from typing import Final

from msgspec import Struct, field

from agent.fleet.kubernetes.reflector import Metadata, Resource

FIRST_READINESS_S: Final = 30.0
"""A pod whose Ready condition last changed this soon after its start has never been ready, as the HPA assumes."""
TEMPLATE_HASH: Final = "pod-template-hash"
REVISION_LABELS: Final = (TEMPLATE_HASH, "controller-revision-hash")


class _Owner(Struct):
    kind: str
    name: str


class _Metadata(Metadata):
    deletion_timestamp: datetime | None = None
    owner_references: tuple[_Owner, ...] = ()

    def __post_init__(self) -> None:
        self.annotations = {}  # every label stays, since a selector can name any


class _Resources(Struct, frozen=True):
    limits: dict[str, str] = {}
    requests: dict[str, str] = {}


class Container(Struct, rename="camel"):
    name: str
    resources: _Resources = _Resources()
    restart_policy: str = ""


class _Spec(Struct, rename="camel"):
    containers: tuple[Container, ...] = ()
    init_containers: tuple[Container, ...] = ()
    resources: _Resources = _Resources()


class _Running(Struct, rename="camel"):
    started_at: datetime | None = None


class _Terminated(Struct, rename="camel"):
    reason: str = ""
    finished_at: datetime | None = None


class _State(Struct):
    running: _Running | None = None
    terminated: _Terminated | None = None


class ContainerStatus(Struct, rename="camel"):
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


class _Condition(Struct, rename="camel"):
    type: str
    status: str
    last_transition_time: datetime | None = None


class _Status(Struct, rename="camel"):
    phase: str = ""
    start_time: datetime | None = None
    conditions: tuple[_Condition, ...] = ()
    container_statuses: tuple[ContainerStatus, ...] = ()
    init_container_statuses: tuple[ContainerStatus, ...] = ()

    def __post_init__(self) -> None:
        self.conditions = tuple(one for one in self.conditions if one.type == "Ready")


class Pod(Resource):
    metadata: _Metadata
    spec: _Spec = field(default_factory=_Spec)
    status: _Status = field(default_factory=_Status)

    @property
    def is_deleted(self) -> bool:
        return self.metadata.deletion_timestamp is not None

    @property
    def is_pending(self) -> bool:
        return self.status.phase == "Pending"

    @property
    def has_ended(self) -> bool:
        return self.status.phase in ("Succeeded", "Failed")

    @property
    def is_ready(self) -> bool:
        return any(one.status == "True" for one in self.status.conditions)

    @property
    def started_at(self) -> float | None:
        """Unix time."""
        return self.status.start_time.timestamp() if self.status.start_time is not None else None

    @property
    def readiness_changed_at(self) -> float | None:
        """Unix time."""
        return next((one.last_transition_time.timestamp() for one in self.status.conditions if one.last_transition_time), None)

    @property
    def has_been_ready(self) -> bool:
        if self.is_ready:
            return True
        started_at, changed_at = self.started_at, self.readiness_changed_at
        return started_at is not None and changed_at is not None and changed_at >= started_at + FIRST_READINESS_S

    @property
    def workload(self) -> str:
        """The name of its Deployment or ReplicaSet. Other controllers' pods may not be interchangeable, so they have none."""
        replica_set = next((owner.name for owner in self.metadata.owner_references if owner.kind == "ReplicaSet"), "")
        return replica_set.removesuffix(f"-{self.metadata.labels.get(TEMPLATE_HASH, '')}")

    @property
    def revision(self) -> str:
        return next((self.metadata.labels[name] for name in REVISION_LABELS if name in self.metadata.labels), "")

    @property
    def containers(self) -> list[Container]:
        """Those that run for the pod's lifetime."""
        native_sidecars = [one for one in self.spec.init_containers if one.restart_policy == "Always"]
        return [*self.spec.containers, *native_sidecars]

    @property
    def container_statuses(self) -> list[ContainerStatus]:
        return [*self.status.container_statuses, *self.status.init_container_statuses]
