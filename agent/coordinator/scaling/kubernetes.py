"""Reads and sets replica counts through the Kubernetes scale subresource, using the pod's service account.

Source: Kubernetes API reference, `Scale` (autoscaling/v1). An update resubmits the object that was read, so a concurrent change
causes a 409 instead of being overwritten.
"""

import os
import re
from collections.abc import Mapping
from time import monotonic
from typing import Any, Final

from agent.coordinator.scaling.config import KubernetesApi
from agent.coordinator.scaling.policy import SHORT_KINDS, Scaled
from agent.runtime.kubernetes import Kubernetes, KubernetesError, own_cluster

TIMEOUT_S: Final = 4.0
_VERSION: Final = re.compile(r"[0-9a-z]{1,63}")


class ScaleClient:
    """A client for scale subresources. Call `close` when done."""

    def __init__(self, config: KubernetesApi, environment: Mapping[str, str] = os.environ) -> None:
        self._server = config.server or own_cluster(environment)
        self._cluster = Kubernetes(self._server, config.token_file, config.authorities, TIMEOUT_S)
        self._versions = {"apps": "v1"}
        """The preferred version of each API group that has been used."""
        self._throttled_until = 0.0

    async def close(self) -> None:
        await self._cluster.close()

    async def read(self, scaled: Scaled) -> dict[str, dict[str, Any]]:
        """Return each resource's `Scale` object by name. Raises KubernetesError."""
        return {name: await self._call("GET", scaled, name) for name in (scaled.name, *scaled.pools.values())}

    async def write(self, scaled: Scaled, scale: dict[str, Any], replicas: int) -> None:
        """Set the replica count. `scale` is the object that `read` returned. Raises KubernetesError."""
        changed = {**scale, "spec": {**scale.get("spec", {}), "replicas": replicas}}
        await self._call("PUT", scaled, scale["metadata"]["name"], changed)

    async def _call(self, method: str, scaled: Scaled, name: str, body: Any = None) -> dict[str, Any]:
        if not self._server:
            raise KubernetesError("no Kubernetes API: not running in a pod, and coordinator.scaling.kubernetes.server is not set")
        resource, _, group = scaled.kind.partition(".")
        group = group or SHORT_KINDS[resource]
        path = f"/apis/{group}/{await self._version(group)}/namespaces/{scaled.namespace}/{resource}/{name}/scale"
        try:
            found: dict[str, Any] = await self._ask(method, path, body)
        except KubernetesError as error:
            if error.status == 404 and group != "apps":
                self._versions.pop(group, None)  # an upgrade may have removed that version
            raise
        if (
            not isinstance(found, dict)
            or not isinstance(found.get("spec", {}).get("replicas", 0), int)
            or "name" not in found.get("metadata", {})
        ):
            raise KubernetesError(f"{method} {path}: the response is not a Scale object")
        return found

    async def _version(self, group: str) -> str:
        if group not in self._versions:
            found = await self._ask("GET", f"/apis/{group}")
            version = str(found.get("preferredVersion", {}).get("version", "")) if isinstance(found, dict) else ""
            if not _VERSION.fullmatch(version):
                raise KubernetesError(f"GET /apis/{group}: the response names no preferred version")
            self._versions[group] = version
        return self._versions[group]

    async def _ask(self, method: str, path: str, body: Any = None) -> Any:
        if monotonic() < self._throttled_until:
            raise KubernetesError(f"{method} {path}: not sent, because the API server has asked for a pause", 429)
        try:
            return await self._cluster.ask(method, path, body)
        except KubernetesError as error:
            self._throttled_until = monotonic() + error.retry_after_s if error.retry_after_s else self._throttled_until
            raise


def selector_of(scale: dict[str, Any]) -> str:
    """Return the label selector of the resource's pods. A custom resource may have none."""
    return str(scale.get("status", {}).get("selector", ""))


def replicas_of(scale: dict[str, Any]) -> int:
    """Return the desired replica count. Kubernetes omits the field when it is 0."""
    return int(scale.get("spec", {}).get("replicas", 0))
