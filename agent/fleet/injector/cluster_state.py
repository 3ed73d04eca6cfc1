"""The objects that injection depends on: Namespaces, LimitRanges, the injector's ConfigMap and its webhook configuration."""

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Final

from msgspec import Struct

from agent.fleet.injector.config import InjectorApi
from agent.fleet.injector.policy import Namespace
from agent.fleet.injector.records import ConfigMap
from agent.fleet.injector.renewal import WEBHOOKS, publish_ca
from agent.fleet.injector.resources import Limit
from agent.fleet.kubernetes.client import Kubernetes, KubernetesError
from agent.fleet.kubernetes.reflector import Reflector, Resource
from agent.runtime.log import Logger

REPAIR_INTERVAL_S: Final = 1.0
READ_S: Final = 2.0
"""Well within the webhook's timeout."""


class _Limits(Struct):
    limits: list[Limit] | None = None


class _LimitRange(Resource):
    spec: _Limits


class ClusterState:
    def __init__(self, api: Kubernetes, config: InjectorApi, log: Logger) -> None:
        self._api = api
        self._config = config
        self._log = log
        self._ranges = Reflector(api, "/api/v1/limitranges", _LimitRange, log)
        self.namespaces = Reflector(api, "/api/v1/namespaces", Resource, log, self._namespace_changed)
        self.namespace_listeners: list[Callable[[str], None]] = []
        """Called with the name of each Namespace that changes."""

    def _namespace_changed(self, old: Resource | None, new: Resource | None) -> None:
        if new is not None:
            for listener in self.namespace_listeners:
                listener(new.metadata.name)

    def namespace(self, name: str) -> Namespace | None:
        """The last known state."""
        known = self.namespaces.items.get(("", name))
        return Namespace(name, known.metadata.labels, known.metadata.annotations) if known is not None else None

    async def read_namespace(self, name: str) -> Namespace:
        """Asks the API server first, because a pod can follow a change of its Namespace closely. Raises KubernetesError."""
        try:
            async with asyncio.timeout(READ_S):
                metadata = (await self._api.ask("GET", f"/api/v1/namespaces/{name}"))["metadata"]
            return Namespace(name, metadata.get("labels") or {}, metadata.get("annotations") or {})
        except (KubernetesError, TimeoutError) as error:
            if isinstance(error, KubernetesError) and error.status == 404:
                return Namespace(name)
            if (known := self.namespace(name)) is None:
                raise KubernetesError(f"cannot read the namespace {name}: {str(error) or 'timed out'}") from None
            return known

    def limits(self, namespace: str) -> list[Limit]:
        return [limit for key, item in self._ranges.items.items() if key[0] == namespace for limit in item.spec.limits or ()]

    async def run(self, ca_file: Path, on_config: Callable[[dict[str, str]], None]) -> None:
        """Run until cancelled. `on_config` receives the ConfigMap's files, well before the kubelet would update a volume."""

        def config_changed(old: ConfigMap | None, new: ConfigMap | None) -> None:
            if new is not None:
                on_config(new.data)

        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._ranges.run())
            tasks.create_task(self.namespaces.run())
            if self._config.config_map:
                namespace, _, name = self._config.config_map.partition("/")
                path = f"/api/v1/namespaces/{namespace}/configmaps"
                tasks.create_task(Reflector(self._api, path, ConfigMap, self._log, config_changed, _named(name)).run())
            if self._config.webhook:
                changed = asyncio.Event()
                webhooks = Reflector(self._api, WEBHOOKS, Resource, self._log, lambda old, new: changed.set(), _named(self._config.webhook))
                tasks.create_task(webhooks.run())
                tasks.create_task(self._repair_ca_bundle(ca_file, changed))

    async def _repair_ca_bundle(self, ca_file: Path, changed: asyncio.Event) -> None:
        """Replacing the webhook configuration, as `helm upgrade --force` does, empties its bundle and silently stops injection."""
        while await changed.wait():
            changed.clear()
            try:
                if await publish_ca(self._api, f"{WEBHOOKS}/{self._config.webhook}", ca_file.read_bytes()):
                    self._log.info("caBundle restored", webhook=self._config.webhook)
                    await asyncio.sleep(REPAIR_INTERVAL_S)
            except (KubernetesError, OSError) as error:
                self._log.warning("cannot restore caBundle", error=str(error))
                changed.set()
                await asyncio.sleep(REPAIR_INTERVAL_S)


def _named(name: str) -> dict[str, str]:
    return {"fieldSelector": f"metadata.name={name}"}
