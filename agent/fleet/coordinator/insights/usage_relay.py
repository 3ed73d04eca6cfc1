"""Sends each agent in a pod its application's usage and limits.

A sidecar sees neither the processes nor the cgroup of another container, and holds no Kubernetes credentials. The resource metrics API
has the usage of every container, and needs no privilege in the pod.
"""

import asyncio
import os
from contextlib import suppress

import msgspec

from agent.fleet.coordinator.failure.pod_usage import COMMAND, PodUsage
from agent.fleet.coordinator.fleet import AgentCommandError
from agent.fleet.coordinator.insights.pod_limits import usage
from agent.fleet.coordinator.part import Context
from agent.fleet.coordinator.scaling.pod_metrics import MeasuredPod, list_pod_metrics
from agent.fleet.coordinator.workloads.pod import Pod
from agent.fleet.coordinator.workloads.replica import replica_of
from agent.fleet.kubernetes.client import Kubernetes, KubernetesError, own_cluster


class UsageRelay:
    def __init__(self, context: Context) -> None:
        self._context = context
        config = context.config.scaling.kubernetes
        self._api = Kubernetes(config.server or own_cluster(os.environ), config.token_file, config.authorities)
        self._failing: set[str] = set()
        """The namespaces whose metrics cannot be read."""

    async def run(self) -> None:
        """Run until cancelled. Kubernetes is not called until an agent with `insights` reports a pod."""
        try:
            while True:
                await asyncio.sleep(self._context.config.insights.interval)
                await asyncio.gather(*(self._update(namespace, pods) for namespace, pods in self._by_namespace().items()))
        finally:
            await self._api.close()

    def _by_namespace(self) -> dict[str, dict[str, Pod]]:
        """The pods of the live agents with `insights`, by namespace and agent."""
        found: dict[str, dict[str, Pod]] = {}
        for record in self._context.fleet.agents.values():
            if record.state != "alive" or record.report.insights is None:
                continue
            if (pod := replica_of(record, self._context.pods).pod) is not None:
                found.setdefault(pod.metadata.namespace, {})[record.id] = pod
        return found

    async def _update(self, namespace: str, pods: dict[str, Pod]) -> None:
        measured: dict[str, MeasuredPod] = {}
        problem = ""
        try:
            measured = {one.metadata.name: one for one in await list_pod_metrics(self._api, namespace)}
            self._failing.discard(namespace)
        except (KubernetesError, msgspec.ValidationError) as error:
            problem = f"the coordinator cannot read the pod's usage, which needs metrics-server: {error}"
            if namespace not in self._failing:
                self._failing.add(namespace)
                self._context.log.warning("pod_metrics_unavailable", namespace=namespace, error=str(error), text="cannot predict OOM kills")
        await asyncio.gather(*(self._send(agent, usage(pod, measured.get(pod.metadata.name), problem)) for agent, pod in pods.items()))

    async def _send(self, agent: str, measured: PodUsage) -> None:
        with suppress(AgentCommandError):  # the next round repeats it
            await self._context.fleet.order(agent, COMMAND, {"usage": msgspec.json.encode(measured).decode()}, wait_s=1.0)
