"""A pod's usage and OOM kills, against its limits."""

from collections.abc import Mapping
from typing import Final

from agent.fleet.coordinator.anomaly.observations import Failure
from agent.fleet.coordinator.failure.pod_usage import PodUsage
from agent.fleet.coordinator.scaling.pod_metrics import MeasuredPod
from agent.fleet.coordinator.scaling.workload import SIDECAR
from agent.fleet.coordinator.workloads.pod import Container, Pod
from agent.fleet.kubernetes.quantities import amount

WHOLE_POD: Final = "memory:(pod)"
"""The signal for a limit in the pod's own `resources`."""


def _quantity(quantities: Mapping[str, str], name: str) -> float:
    return float(amount(quantities.get(name)) or 0)


def _cores(container: Container) -> float:
    """Without a limit, a container can use more than it requests."""
    return _quantity(container.resources.limits, "cpu") or max(_quantity(container.resources.requests, "cpu"), 1.0)


def _signal(container: Container, application: list[Container]) -> str:
    return "memory" if container is application[0] else f"memory:{container.name}"


def oom_kills(pod: Pod) -> dict[str, Failure]:
    """The latest OOM kill that the pod's status still shows, by signal."""
    containers = pod.containers
    application = [one for one in containers if one.name != SIDECAR] or containers
    killed_at = {one.name: one.oom_killed_at for one in pod.container_statuses}
    kills = {}
    for container in application:
        if (moment := killed_at.get(container.name)) is None:
            continue
        signal, limit = _signal(container, application), _quantity(container.resources.limits, "memory")
        if not limit:
            signal, limit = WHOLE_POD, _quantity(pod.spec.resources.limits, "memory")
        kills[signal] = Failure(moment.timestamp(), limit, pod.revision)
    return kills


def usage(pod: Pod, measured: MeasuredPod | None, problem: str = "") -> PodUsage:
    """Kubernetes enforces each container's limit separately, so each is a signal."""
    containers = pod.containers
    if len(containers) == 1:
        return PodUsage(single_container=True)
    application = [one for one in containers if one.name != SIDECAR]
    statuses = [one for one in pod.container_statuses if one.name != SIDECAR]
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
        values["cpu"] = max(values.get("cpu", 0.0), _quantity(used[container.name], "cpu") / _cores(container))
    if values and (limit := _quantity(pod.spec.resources.limits, "memory")):
        values[WHOLE_POD] = sum(_quantity(one.usage, "memory") for one in measured.containers)
        values[f"{WHOLE_POD}_limit"] = limit
    return PodUsage(values=values, restarts=restarts)
