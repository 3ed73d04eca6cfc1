"""The CPU and memory use of applications in injected pods, from the Kubernetes resource metrics API, which an HPA also reads."""

import asyncio
import os
import re
from collections.abc import Callable, Iterable
from decimal import Decimal
from time import monotonic
from typing import Any, Final

import msgspec
from msgspec import Struct

from agent.coordinator.record import AgentRecord
from agent.coordinator.scaling.config import KubernetesApi
from agent.coordinator.scaling.observations import measured
from agent.core.quantities import amount
from agent.runtime.kubernetes import Kubernetes, KubernetesError, own_cluster
from agent.runtime.log import Logger
from agent.runtime.reflector import Metadata

INTERVAL_S: Final = 10.0
STALE_S: Final = 60.0
SIDECAR: Final = "pilotfish"


class _Container(Struct):
    name: str
    usage: dict[str, str]


class _Pod(Struct):
    metadata: Metadata
    containers: list[_Container]


class _Pods(Struct):
    items: list[_Pod]


class PodMetrics:
    def __init__(self, config: KubernetesApi, log: Logger) -> None:
        self._server = config.server or own_cluster(os.environ)
        self._api = Kubernetes(self._server, config.token_file, config.authorities)
        self._log = log
        self._namespaces: dict[str, tuple[float, dict[str, dict[str, float]]]] = {}
        """When each was read, and its pods' usage."""
        self._failing: set[str] = set()

    def share(self, record: AgentRecord, metric: str) -> float | None:
        """The application's use of `cpu` or `memory`, as a share of the capacity that its agent reports."""
        pod, _, namespace = record.id.rpartition(".")
        read_at, pods = self._namespaces.get(namespace, (0.0, {}))
        used, capacity = pods.get(pod, {}).get(metric), measured(record.sections, f"{metric}_capacity")
        return used / capacity if used is not None and capacity and monotonic() - read_at < STALE_S else None

    async def run(self, replicas: Callable[[], Iterable[AgentRecord]]) -> None:
        """Follow the namespaces of the scaled replicas until cancelled."""
        try:
            while self._server:
                injected = {record.id.rpartition(".")[2] for record in replicas() if measured(record.sections, "cpu_capacity")}
                await asyncio.gather(*(self._read(name) for name in injected if re.fullmatch("[a-z0-9-]+", name)))
                await asyncio.sleep(INTERVAL_S if injected else 1.0)
        finally:
            await self._api.close()

    async def _read(self, namespace: str) -> None:
        try:
            found: Any = await self._api.ask("GET", f"/apis/metrics.k8s.io/v1beta1/namespaces/{namespace}/pods")
            pods = msgspec.convert(found, _Pods).items
        except (KubernetesError, msgspec.ValidationError) as error:
            if namespace not in self._failing:
                self._failing.add(namespace)
                self._log.warning("pod_metrics_unavailable", namespace=namespace, error=str(error), text="cannot scale on cpu or memory")
            return
        self._failing.discard(namespace)
        self._namespaces[namespace] = monotonic(), {pod.metadata.name: _application_usage(pod) for pod in pods}


def _application_usage(pod: _Pod) -> dict[str, float]:
    usages = [container.usage for container in pod.containers if container.name != SIDECAR]
    return {name: float(sum(amount(usage.get(name)) or Decimal(0) for usage in usages)) for name in ("cpu", "memory")} if usages else {}
