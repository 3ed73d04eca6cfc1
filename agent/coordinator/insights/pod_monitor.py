"""Follows the agents' pods in the Kubernetes API, and sends each agent its application's usage and limits.

A sidecar sees neither the processes nor the cgroup of another container, and holds no Kubernetes credentials. The resource metrics API
has the usage of every container, and needs no privilege in the pod.
"""

import asyncio
import os
from contextlib import suppress

import msgspec

from agent.coordinator.failure.pod_usage import COMMAND, PodUsage
from agent.coordinator.fleet import AgentCommandError
from agent.coordinator.insights.pod import Pod
from agent.coordinator.part import Context
from agent.coordinator.record import AgentRecord
from agent.coordinator.scaling.pod_metrics import MeasuredPod, list_pod_metrics
from agent.runtime.kubernetes import Kubernetes, KubernetesError, own_cluster
from agent.runtime.reflector import Key, Reflector


def _pod_key(record: AgentRecord) -> Key:
    report = record.sections.get("insights", {})
    return str(report.get("namespace", "")), str(report.get("pod", ""))


class PodMonitor:
    def __init__(self, context: Context) -> None:
        self._context = context
        config = context.config.scaling.kubernetes
        self._server = config.server or own_cluster(os.environ)
        self._api = Kubernetes(self._server, config.token_file, config.authorities)
        self._pods = Reflector(self._api, "/api/v1/pods", Pod, context.log)
        self._failing: set[str] = set()
        """The namespaces whose metrics cannot be read."""

    def pod_of(self, record: AgentRecord) -> Pod | None:
        """None outside Kubernetes, and without the permission to watch pods."""
        return self._pods.items.get(_pod_key(record))

    def is_loading(self) -> bool:
        """Whether the first list of pods has neither arrived nor failed."""
        return not self._pods.synced and not self._pods.stale_for() and self._is_needed()

    def _is_needed(self) -> bool:
        return bool(self._server) and any(all(_pod_key(record)) for record in self._context.fleet.agents.values())

    async def run(self) -> None:
        """Run until cancelled. Kubernetes is not called until an agent with `insights` reports a pod."""
        interval_s = self._context.config.insights.interval
        while not self._is_needed():  # noqa: ASYNC110 - any report can change it
            await asyncio.sleep(min(interval_s, 1.0))
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._pods.run())
                while True:
                    await asyncio.sleep(interval_s)
                    await asyncio.gather(*(self._update(namespace, pods) for namespace, pods in self._by_namespace().items()))
        finally:
            await self._api.close()

    def _by_namespace(self) -> dict[str, dict[str, Pod]]:
        """The pods of the live agents, by namespace and agent."""
        found: dict[str, dict[str, Pod]] = {}
        for record in self._context.fleet.agents.values():
            if record.state == "alive" and (pod := self.pod_of(record)) is not None:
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
        await asyncio.gather(*(self._send(agent, pod.usage(measured.get(pod.metadata.name), problem)) for agent, pod in pods.items()))

    async def _send(self, agent: str, usage: PodUsage) -> None:
        with suppress(AgentCommandError):  # the next round repeats it, and agents up to 0.3.0 refuse it
            await self._context.fleet.order(agent, COMMAND, {"usage": msgspec.json.encode(usage).decode()}, wait_s=1.0)
