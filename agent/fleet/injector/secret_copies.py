"""Keeps a copy of the sidecars' Secret in each of the fleet's namespaces. Replicas write the same content, so no leader is needed."""

import asyncio
from contextlib import suppress
from typing import Final

from msgspec import field, structs

from agent.fleet.injector.cluster_state import ClusterState
from agent.fleet.injector.config import InjectorConfig
from agent.fleet.kubernetes.client import Kubernetes, KubernetesError
from agent.fleet.kubernetes.reflector import Reflector, Resource
from agent.runtime.log import Logger

REPAIR_S: Final = 300.0
"""A copy that was deleted or edited is restored within this time."""
RETRY_S: Final = 5.0


class _Secret(Resource):
    data: dict[str, str] = field(default_factory=dict)


class SecretCopies:
    def __init__(self, api: Kubernetes, config: InjectorConfig, cluster: ClusterState, log: Logger) -> None:
        self._api = api
        self._config = config
        self._log = log
        self._changed = asyncio.Event()
        self._written: dict[tuple[str, str], dict[str, str]] = {}
        """By namespace name and UID, since a recreated namespace is empty."""
        self._namespaces = cluster.namespaces
        cluster.namespace_listeners.append(lambda name: self._changed.set())
        self._sources: dict[str, Reflector[_Secret]] = {}
        for source in config.secret_files.values():
            namespace, _, name = source.secret.partition("/")
            selectors = {"fieldSelector": f"metadata.name={name}"}
            self._sources[source.secret] = Reflector(
                api, f"/api/v1/namespaces/{namespace}/secrets", _Secret, log, lambda old, new: self._changed.set(), selectors
            )

    def set_namespaces(self, names: tuple[str, ...]) -> None:
        """Follow a newer configuration. Pods in an added namespace wait for their copy."""
        self._config = structs.replace(self._config, secret_namespaces=names)
        self._changed.set()

    async def run(self) -> None:
        """Run until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            for reflector in self._sources.values():
                tasks.create_task(reflector.run())
            tasks.create_task(self._repair())
            while await self._changed.wait():
                self._changed.clear()
                if not await self._copy():
                    with suppress(TimeoutError):
                        await asyncio.wait_for(self._changed.wait(), RETRY_S)
                    self._changed.set()

    async def _repair(self) -> None:
        while True:
            await asyncio.sleep(REPAIR_S)
            self._written.clear()
            self._changed.set()

    async def _copy(self) -> bool:
        """Returns whether every copy is current. While a source is missing, the copies stay as they are."""
        data = {}
        for file, source in self._config.secret_files.items():
            reflector = self._sources[source.secret]
            namespace, _, name = source.secret.partition("/")
            secret = reflector.items.get((namespace, name))
            if secret is None or source.key not in secret.data:
                if reflector.synced:
                    self._log.warning("Secret for sidecars is missing", secret=source.secret, key=source.key)
                return False
            data[file] = secret.data[source.key]
        complete = True
        for metadata in [one.metadata for one in self._namespaces.items.values()]:
            wanted = metadata.name in self._config.secret_namespaces
            if wanted and self._written.get((metadata.name, metadata.uid)) != data:
                try:
                    await self._write(metadata.name, data)
                    self._written[metadata.name, metadata.uid] = data
                except KubernetesError as error:
                    self._log.warning("cannot copy the Secret for sidecars", namespace=metadata.name, error=str(error))
                    complete = False
        return complete

    async def _write(self, namespace: str, data: dict[str, str]) -> None:
        name, secrets = self._config.defaults.secret, f"/api/v1/namespaces/{namespace}/secrets"
        metadata = {"name": name, "labels": {"app.kubernetes.io/part-of": "pilotfish"}}
        secret = {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": data}
        try:
            await self._api.ask("PUT", f"{secrets}/{name}", secret)
        except KubernetesError as error:
            if error.status != 404:
                raise
            await self._api.ask("POST", secrets, secret)
