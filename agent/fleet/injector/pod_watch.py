"""Follows every pod and Namespace: sends running agents their caller lists, and reports what they cannot apply."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

import msgspec

from agent.fleet.discovery.messages import CallersUpdate
from agent.fleet.injector.annotations import BadPod
from agent.fleet.injector.cluster_state import ClusterState
from agent.fleet.injector.config import InjectorConfig
from agent.fleet.injector.events import RENEW_S, record_warning
from agent.fleet.injector.findings import Finding, RunningPod, namespace_findings, pod_findings
from agent.fleet.injector.policy import pod_callers
from agent.fleet.kubernetes.client import Kubernetes, KubernetesError
from agent.fleet.kubernetes.reflector import Key, Metadata, Reflector
from agent.runtime.log import Logger

FIRST_REPORT_S: Final = 20.0
"""By then the API server calls this replica, so a recreated pod gets its agent."""
REPORT_S: Final = 1.0
"""Changes within this time are reported together."""
RETRY_S: Final = 10.0
STALE_S: Final = 10.0
"""After losing a watch for this long, the replica sends nothing: an agent may have newer lists from another."""

Send = Callable[[bytes], None]


class _Pending:
    """The keys of the objects that a task has yet to look at. A Namespace's key has an empty first part."""

    def __init__(self) -> None:
        self._keys: dict[Key, None] = {}
        self._added = asyncio.Event()

    def add(self, key: Key) -> None:
        self._keys[key] = None
        self._added.set()

    async def take(self) -> list[Key]:
        await self._added.wait()
        self._added.clear()
        keys, self._keys = list(self._keys), {}
        return keys


class PodWatch:
    """`settings` returns the injector's and the agents' configuration for a namespace."""

    def __init__(self, api: Kubernetes, cluster: ClusterState, settings: Callable[[str], tuple[InjectorConfig, str]], log: Logger) -> None:
        self._api = api
        self._cluster = cluster
        self._settings = settings
        self._log = log
        self._pods = Reflector(api, "/api/v1/pods", RunningPod, log, self._pod_changed)
        self._names: dict[str, set[str]] = {}
        """Pod names by namespace."""
        self._keys: dict[str, Key] = {}
        """By pod UID."""
        self._agents: dict[str, dict[Send, bytes]] = {}
        """By pod UID, each stream and the message that it was last sent."""
        self._reported: dict[Key, tuple[str, list[Finding]]] = {}
        """The UID and findings of each object that has Events."""
        self._to_send, self._to_report = _Pending(), _Pending()
        self.listeners: list[Callable[[str], None]] = []
        """Called with the namespace of each pod that changes."""
        cluster.namespace_listeners.append(self._namespace_changed)

    async def run(self) -> None:
        """Run until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            for work in (self._pods.run(), self._send_updates(), self._report_changes(), self._refresh_events()):
                tasks.create_task(work)

    @contextmanager
    def subscription(self, uid: str, send: Send) -> Iterator[None]:
        """Send a pod's caller lists now and after each change. Only its agent and readers of the Pod object know the UID."""
        streams = self._agents.setdefault(uid, {})
        streams[send] = b""
        if uid in self._keys:
            self._to_send.add(self._keys[uid])
        try:
            yield
        finally:
            del streams[send]
            if not streams:
                del self._agents[uid]

    def in_namespace(self, namespace: str) -> list[RunningPod]:
        return [self._pods.items[namespace, name] for name in self._names.get(namespace, ())]

    def by_uid(self, uid: str) -> RunningPod | None:
        return self._pods.items.get(self._keys[uid]) if uid in self._keys else None

    def configuration_changed(self) -> None:
        for _, name in self._cluster.namespaces.items:
            self._namespace_changed(name)

    def _namespace_changed(self, namespace: str) -> None:
        self._to_report.add(("", namespace))
        for name in self._names.get(namespace, ()):
            self._to_send.add((namespace, name))
            self._to_report.add((namespace, name))

    def _pod_changed(self, old: RunningPod | None, new: RunningPod | None) -> None:
        if old is not None:
            self._keys.pop(old.metadata.uid, None)
            names = self._names[old.metadata.namespace]
            names.discard(old.metadata.name)
            if not names:
                del self._names[old.metadata.namespace]
        if new is not None:
            self._keys[new.metadata.uid] = new.key
            self._names.setdefault(new.metadata.namespace, set()).add(new.metadata.name)
            self._to_send.add(new.key)
            self._to_report.add(new.key)
        elif old is not None:
            self._reported.pop(old.key, None)
        if (pod := new or old) is not None:
            for listener in self.listeners:
                listener(pod.metadata.namespace)

    async def until_current(self) -> None:
        watches = (self._pods, self._cluster.namespaces)
        while not all(watch.synced and watch.stale_for() < STALE_S for watch in watches):  # noqa: ASYNC110
            await asyncio.sleep(REPORT_S / 4)

    async def _send_updates(self) -> None:
        while True:
            for key in await self._to_send.take():
                await self.until_current()
                self._send(key)
                await asyncio.sleep(0)

    def _send(self, key: Key) -> None:
        pod, namespace = self._pods.items.get(key), self._cluster.namespace(key[0])
        if pod is None or namespace is None or not (streams := self._agents.get(pod.metadata.uid)):
            return
        with suppress(BadPod):  # the agent keeps its lists, and an Event names the mistake
            callers = pod_callers(pod.annotations, namespace, self._settings(namespace.name)[0])
            message = msgspec.json.encode(CallersUpdate(callers))
            for send, last in streams.items():
                if message != last:
                    streams[send] = message
                    send(message)

    async def _report_changes(self) -> None:
        await asyncio.sleep(FIRST_REPORT_S)
        while True:
            pause_s = REPORT_S
            for key in await self._to_report.take():
                await self.until_current()
                try:
                    await self._report(key)
                except KubernetesError as error:
                    if pause_s != RETRY_S:
                        self._log.warning("cannot record an Event", error=str(error))
                    self._to_report.add(key)
                    pause_s = RETRY_S
                await asyncio.sleep(0)
            await asyncio.sleep(pause_s)

    async def _refresh_events(self) -> None:
        while True:
            await asyncio.sleep(RENEW_S)
            reported, self._reported = self._reported, {}
            for key in reported:
                self._to_report.add(key)

    async def _report(self, key: Key) -> None:
        """Raises KubernetesError."""
        namespace = self._cluster.namespace(key[0] or key[1])
        pod = self._pods.items.get(key)
        if namespace is None or (key[0] and pod is None):
            self._reported.pop(key, None)
            return
        config, agent_config = self._settings(namespace.name)
        metadata: Metadata
        if pod is not None:
            kind, metadata, findings = "Pod", pod.metadata, pod_findings(pod, namespace, config, agent_config)
        else:
            kind, metadata, findings = "Namespace", self._cluster.namespaces.items[key].metadata, namespace_findings(namespace, config)
        if self._reported.get(key) != (metadata.uid, findings):
            for finding in findings:
                await self._create_event(kind, metadata, finding)
        if findings:
            self._reported[key] = metadata.uid, findings
        else:
            self._reported.pop(key, None)

    async def _create_event(self, kind: str, metadata: Metadata, finding: Finding) -> None:
        if await record_warning(self._api, kind, metadata, finding.reason, finding.message):
            title = "pod has no agent" if finding.reason == "SidecarMissing" else "settings not applied"
            self._log.warning(title, namespace=metadata.namespace, name=metadata.name, text=finding.message)
