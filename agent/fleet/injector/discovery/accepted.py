"""Records each Service's last valid annotations, so that they outlast a mistake even if the injector restarts meanwhile."""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from functools import lru_cache, partial
from typing import Final

import msgspec

from agent.fleet.injector.discovery.catalog import Catalog
from agent.fleet.injector.discovery.objects import Service
from agent.fleet.injector.records import Records
from agent.fleet.kubernetes.client import KubernetesError
from agent.runtime.log import Logger

KEY: Final = "services.json"
RETRY_S: Final = 10.0
Accepted = dict[str, dict[str, str]]
"""Annotations by the Service's UID."""


class AcceptedAnnotations:
    def __init__(self, records: Records, catalog: Catalog, log: Logger) -> None:
        self._records = records
        self._catalog = catalog
        self._log = log
        self._unsaved: set[str] = set()
        """Namespaces."""

    def recorded(self, service: Service) -> Mapping[str, str] | None:
        return _decode(self._records.read(service.metadata.namespace, KEY)).get(service.metadata.uid)

    def service_changed(self, service: Service) -> None:
        self._unsaved.add(service.metadata.namespace)

    async def flush(self) -> None:
        """Call only while the catalog is current. The next call retries what fails."""
        while self._unsaved:
            namespace = self._unsaved.pop()
            try:
                await self._records.change(namespace, KEY, partial(self._updated, namespace))
            except KubernetesError as error:
                if error.status != 404:  # or the namespace is gone
                    self._log.warning("cannot record the accepted annotations", namespace=namespace, error=str(error))
                    self._unsaved.add(namespace)
                    await asyncio.sleep(RETRY_S)
                    return

    def _updated(self, namespace: str, text: str) -> str:
        declared = self._catalog.declared.all(f"annotated {namespace}")
        accepted = {one.metadata.uid: one.accepted for one in declared if not one.are_shards_unknown}
        return text if accepted == _decode(text) else msgspec.json.encode(accepted, order="sorted").decode()


@lru_cache(maxsize=1)  # the API server lists a namespace's Services together
def _decode(text: str) -> Accepted:
    with suppress(msgspec.MsgspecError):
        return msgspec.json.decode(text, type=Accepted)
    return {}
