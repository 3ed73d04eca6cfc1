"""The CPU and memory use of applications in injected pods, from the Kubernetes resource metrics API, which an HPA also reads."""

import asyncio
import os
import re
from collections.abc import Callable, Iterable
from datetime import datetime
from decimal import Decimal
from pathlib import Path
from time import monotonic
from typing import Final

import msgspec
from msgspec import Struct

from agent.fleet.coordinator.scaling.config import KubernetesApi
from agent.fleet.coordinator.scaling.workload import SIDECAR, UsageSample
from agent.fleet.coordinator.workloads.pods import NAMESPACE
from agent.fleet.coordinator.workloads.replica import Replica
from agent.fleet.kubernetes.client import Kubernetes, KubernetesError, own_cluster
from agent.fleet.kubernetes.quantities import amount
from agent.fleet.kubernetes.reflector import Metadata
from agent.runtime.log import Logger

INTERVAL_S: Final = 10.0
STALE_S: Final = 60.0
_DURATION_PART: Final = re.compile(r"(\d+(?:\.\d+)?)(ms|h|m|s)")
_SECONDS: Final = {"ms": 0.001, "s": 1, "m": 60, "h": 3600}


class _Container(Struct):
    name: str
    usage: dict[str, str]


class MeasuredPod(Struct):
    """A `PodMetrics` object. Its memory is the working set."""

    metadata: Metadata
    containers: list[_Container]
    timestamp: datetime | None = None
    window: str = ""
    """A Go duration such as `1m0.5s`, which ends at `timestamp`."""


class _Pods(Struct):
    items: list[MeasuredPod]


async def list_pod_metrics(api: Kubernetes, namespace: str) -> list[MeasuredPod]:
    """Raises KubernetesError or msgspec.ValidationError."""
    found = await api.ask("GET", f"/apis/metrics.k8s.io/v1beta1/namespaces/{namespace}/pods")
    return msgspec.convert(found, _Pods).items


class PodMetrics:
    def __init__(self, config: KubernetesApi, log: Logger) -> None:
        self._server = config.server or own_cluster(os.environ)
        self._api = Kubernetes(self._server, config.token_file, config.authorities)
        self._log = log
        self._namespaces: dict[str, tuple[float, dict[str, UsageSample]]] = {}
        """When each was read, and its pods' usage."""
        self._failing: dict[str, bool] = {}
        """By namespace: whether the API is absent or forbidden, as opposed to down."""
        self._has_token = Path(config.token_file).exists()

    def is_absent(self, namespace: str) -> bool:
        return not self._server or not NAMESPACE.fullmatch(namespace) or self._failing.get(namespace, False)

    def sample(self, replica: Replica) -> UsageSample | None:
        read_at, pods = self._namespaces.get(replica.namespace, (0.0, {}))
        return pods.get(replica.name) if monotonic() - read_at < STALE_S else None

    async def run(self, namespaces: Callable[[], Iterable[str]]) -> None:
        """Follow the namespaces of the scaled replicas until cancelled."""
        try:
            while self._server:
                followed = set(filter(NAMESPACE.fullmatch, namespaces()))
                await asyncio.gather(*map(self._read, followed))
                await asyncio.sleep(INTERVAL_S if followed else 1.0)
        finally:
            await self._api.close()

    async def _read(self, namespace: str) -> None:
        try:
            pods = await list_pod_metrics(self._api, namespace)
        except (KubernetesError, msgspec.ValidationError) as error:
            is_absent = not self._has_token or (isinstance(error, KubernetesError) and error.status in (403, 404))
            if self._failing.get(namespace) != is_absent:
                self._failing[namespace] = is_absent
                self._log.warning("pod_metrics_unavailable", namespace=namespace, error=str(error), text="cannot scale on cpu or memory")
            return
        self._failing.pop(namespace, None)
        self._namespaces[namespace] = monotonic(), {pod.metadata.name: sample for pod in pods if (sample := application_usage(pod))}


def application_usage(pod: MeasuredPod) -> UsageSample | None:
    usages = [container.usage for container in pod.containers if container.name != SIDECAR]
    if not usages:
        return None
    amounts = {name: float(sum(amount(usage.get(name)) or Decimal(0) for usage in usages)) for name in ("cpu", "memory")}
    window_s = sum(float(number) * _SECONDS[unit] for number, unit in _DURATION_PART.findall(pod.window))
    return UsageSample(amounts, pod.timestamp.timestamp() - window_s if pod.timestamp is not None else None)
