"""Reads and sets replica counts through the Kubernetes scale subresource, using the pod's service account.

Source: Kubernetes API reference, `Scale` (autoscaling/v1). An update resubmits the object that was read, so a concurrent change
causes a 409 instead of being overwritten.
"""

import os
from collections.abc import Mapping
from typing import Any, Final

from agent.coordinator.scaling.config import KubernetesApi
from agent.coordinator.scaling.policy import Scaled
from agent.runtime.kubernetes import Kubernetes, KubernetesError, own_cluster

TIMEOUT_S: Final = 4.0


class ScaleClient:
    """A client for scale subresources. Call `close` when done."""

    def __init__(self, config: KubernetesApi, environment: Mapping[str, str] = os.environ) -> None:
        self._server = config.server or own_cluster(environment)
        self._cluster = Kubernetes(self._server, config.token_file, config.authorities, TIMEOUT_S)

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
        path = f"/apis/apps/v1/namespaces/{scaled.namespace}/{scaled.kind}/{name}/scale"
        found: dict[str, Any] = await self._cluster.ask(method, path, body)
        if (
            not isinstance(found, dict)
            or not isinstance(found.get("spec", {}).get("replicas", 0), int)
            or "name" not in found.get("metadata", {})
        ):
            raise KubernetesError(f"{method} {path}: the response is not a Scale object")
        return found


def replicas_of(scale: dict[str, Any]) -> int:
    """Return the desired replica count. Kubernetes omits the field when it is 0."""
    return int(scale.get("spec", {}).get("replicas", 0))
