"""Keeps what the injector must remember across its restarts: one ConfigMap for each namespace, beside the injector's own.

Every replica writes them. A write is conditional, and is computed again after a conflict, so no leader is needed.
"""

import asyncio
from collections.abc import Callable
from typing import Any, Final
from weakref import WeakValueDictionary

import msgspec
from msgspec import field

from agent.fleet.injector.constants import PREFIX
from agent.fleet.kubernetes.client import MERGE_PATCH, Kubernetes, KubernetesError
from agent.fleet.kubernetes.reflector import Reflector, Resource
from agent.runtime.log import Logger

LABEL: Final = PREFIX + "record-of"
"""Holds the name of the injector's ConfigMap."""
ATTEMPTS_MAX: Final = 8


class ConfigMap(Resource):
    data: dict[str, str] = field(default_factory=dict)


def record_name(injector: str, namespace: str) -> str:
    return f"{injector}.{namespace}"


class Records:
    """`config_map` is ``NAMESPACE/NAME`` of the injector's own."""

    def __init__(self, api: Kubernetes, config_map: str, log: Logger) -> None:
        self._api = api
        self._home, _, self._injector = config_map.partition("/")
        self._path = f"/api/v1/namespaces/{self._home}/configmaps"
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self.watch = Reflector(api, self._path, ConfigMap, log, lambda old, new: None, {"labelSelector": f"{LABEL}={self._injector[:63]}"})

    def read(self, namespace: str, key: str) -> str:
        """The last known text, which is empty if there is none."""
        found = self._cached(namespace)
        return found.data.get(key, "") if found is not None else ""

    def namespaces(self) -> list[str]:
        """Those that have a record."""
        return [name.rpartition(".")[2] for _, name in self.watch.items]

    def _cached(self, namespace: str) -> ConfigMap | None:
        return self.watch.items.get((self._home, record_name(self._injector, namespace)))

    async def change(self, namespace: str, key: str, update: Callable[[str], str]) -> None:
        """Replace a text by `update` of it. Raises KubernetesError."""
        path = f"{self._path}/{record_name(self._injector, namespace)}"
        async with self._locks.setdefault(namespace, asyncio.Lock()):
            current = self._cached(namespace)
            for _ in range(ATTEMPTS_MAX):
                before = current.data.get(key, "") if current is not None else ""
                after = update(before)
                if after == before or await self._write(path, namespace, current, {key: after}):
                    return
                current = await self._fetch(path)
        raise KubernetesError(f"PATCH {path}: other replicas keep changing it", 409)

    async def _fetch(self, path: str) -> ConfigMap | None:
        try:
            return msgspec.convert(await self._api.ask("GET", path), ConfigMap)
        except KubernetesError as error:
            if error.status != 404:
                raise
            return None

    async def _write(self, path: str, namespace: str, current: ConfigMap | None, data: dict[str, str]) -> bool:
        """Returns False if `current` is out of date."""
        try:
            if current is None:
                await self._api.ask("POST", self._path, {"metadata": await self._new_metadata(namespace), "data": data})
            else:
                patch = {"metadata": {"resourceVersion": current.metadata.resource_version}, "data": data}
                await self._api.ask("PATCH", path, patch, MERGE_PATCH)
        except KubernetesError as error:
            was_deleted = error.status == 404 and current is not None
            if error.status != 409 and not was_deleted:
                raise
            return False
        return True

    async def _new_metadata(self, namespace: str) -> dict[str, Any]:
        """Kubernetes deletes the record with its namespace."""
        owner = msgspec.convert(await self._api.ask("GET", f"/api/v1/namespaces/{namespace}"), Resource)
        return {
            "name": record_name(self._injector, namespace),
            "labels": {LABEL: self._injector[:63]},
            "ownerReferences": [{"apiVersion": "v1", "kind": "Namespace", "name": namespace, "uid": owner.metadata.uid}],
        }
