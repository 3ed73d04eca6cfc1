"""Follows pods in the Kubernetes API, in the namespaces that a part asks about and where the coordinator is allowed to."""

import asyncio
import os
import re
from collections.abc import Callable, Mapping
from pathlib import Path
from time import monotonic
from typing import Final

from msgspec import Struct

from agent.fleet.coordinator.scaling.config import KubernetesApi
from agent.fleet.coordinator.workloads.pod import Pod
from agent.fleet.kubernetes.client import Kubernetes, own_cluster
from agent.fleet.kubernetes.reflector import Key, Reflector
from agent.runtime.log import Logger

STALE_S: Final = 30.0
"""Pods are unknown once their watch has failed for this long."""
UNUSED_S: Final = 600.0
NAMESPACES_MAX: Final = 256
NAMESPACE: Final = re.compile("[a-z0-9-]{1,63}")
_REQUIREMENT: Final = re.compile(r"\s*(!?)([\w./-]+)\s*(?:(==?|!=)\s*([\w.-]*)|\s(in|notin)\s*\(([^)]*)\))?\s*(?:,|$)")

Pods = Mapping[Key, Pod]


def selects(selector: str, labels: Mapping[str, str]) -> bool:
    """Whether labels match a selector such as `app=web,tier in (a,b),!test`. One that is empty or malformed matches nothing."""
    at = 0
    while at < len(selector):
        requirement = _REQUIREMENT.match(selector, at)
        if requirement is None or not _meets(requirement, labels):
            return False
        at = requirement.end()
    return bool(selector)


def _meets(requirement: re.Match[str], labels: Mapping[str, str]) -> bool:
    negation, key, comparison, value, membership, values = requirement.groups()
    if comparison:
        return (labels.get(key) == value) == (comparison != "!=")
    if membership:
        return (labels.get(key) in [one.strip() for one in values.split(",")]) == (membership == "in")
    return (key in labels) != bool(negation)


class _Watch(Struct):
    reflector: Reflector[Pod]
    task: asyncio.Task[None]
    used_at: float


class PodDirectory:
    """Watches a namespace from the first question about it. It knows nothing until `connect`."""

    def __init__(self) -> None:
        self.on_change: Callable[[], None] = lambda: None
        self._reflector_for: Callable[[str], Reflector[Pod]] | None = None
        self._api: Kubernetes | None = None
        self._watches: dict[str, _Watch] = {}

    def connect(self, config: KubernetesApi, log: Logger) -> None:
        server = config.server or own_cluster(os.environ)
        if not server or not Path(config.token_file).exists():
            return
        api = self._api = Kubernetes(server, config.token_file, config.authorities, connections_max=NAMESPACES_MAX)
        self._reflector_for = lambda namespace: Reflector(api, f"/api/v1/namespaces/{namespace}/pods", Pod, log, self._changed)

    def _changed(self, old: Pod | None, new: Pod | None) -> None:
        if old is None or new is None or (old.is_ready, old.is_deleted) != (new.is_ready, new.is_deleted):
            self.on_change()

    def in_namespace(self, namespace: str) -> Pods | None:
        """Return None while the pods are unknown: outside Kubernetes, without the permission, and during an outage."""
        watch = self._watches.get(namespace) or self._start(namespace)
        if watch is None:
            return None
        watch.used_at = monotonic()
        is_current = watch.reflector.synced and watch.reflector.stale_for() < STALE_S
        return watch.reflector.items if is_current else None

    def is_loading(self, namespace: str) -> bool:
        """Whether the first list of the namespace's pods has neither arrived nor failed."""
        watch = self._watches.get(namespace)
        return watch is not None and not watch.reflector.synced and not watch.reflector.stale_for()

    def is_lost(self, namespace: str) -> bool:
        """Whether the namespace's pods were known, and their watch has now been failing for `STALE_S`."""
        watch = self._watches.get(namespace)
        return watch is not None and watch.reflector.synced and watch.reflector.stale_for() >= STALE_S

    def _start(self, namespace: str) -> _Watch | None:
        if self._reflector_for is None or not NAMESPACE.fullmatch(namespace):
            return None
        for unused in [name for name, watch in self._watches.items() if monotonic() - watch.used_at > UNUSED_S]:
            self._watches.pop(unused).task.cancel()
        if len(self._watches) >= NAMESPACES_MAX:
            return None
        reflector = self._reflector_for(namespace)
        watch = self._watches[namespace] = _Watch(reflector, asyncio.create_task(reflector.run()), monotonic())
        return watch

    async def close(self) -> None:
        """End all watches. The next question starts one again."""
        tasks = [watch.task for watch in self._watches.values()]
        self._watches.clear()
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        if self._api is not None:
            await self._api.close()
