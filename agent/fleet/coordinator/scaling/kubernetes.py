"""Reads and sets replica counts through the Kubernetes scale subresource, using the pod's service account.

Source: Kubernetes API reference, `Scale` (autoscaling/v1). An update resubmits the object that was read, so a concurrent change
causes a 409 instead of being overwritten.
"""

import os
import re
from time import monotonic
from typing import Any, Final

from agent.fleet.coordinator.scaling.config import KubernetesApi
from agent.fleet.coordinator.scaling.policy import SHORT_KINDS, Scaled
from agent.fleet.kubernetes.client import Kubernetes, KubernetesError, own_cluster

TIMEOUT_S: Final = 4.0
_VERSION: Final = re.compile(r"[0-9a-z]{1,63}")


class ScaleClient:
    """A client for scale subresources. Call `close` when done."""

    def __init__(self, config: KubernetesApi) -> None:
        self._server = config.server or own_cluster(os.environ)
        self._cluster = Kubernetes(self._server, config.token_file, config.authorities, TIMEOUT_S)
        self._versions: dict[tuple[str, str], str] = {}
        """The API version of each resource that has been used, by group and plural name."""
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
        version = "v1" if group == "apps" else await self._version(group, resource)
        path = f"/apis/{group}/{version}/namespaces/{scaled.namespace}/{resource}/{name}/scale"
        try:
            found: dict[str, Any] = await self._ask(method, path, body)
        except KubernetesError as error:
            if error.status == 404:
                self._versions.pop((group, resource), None)  # an upgrade may have removed that version
            raise
        if (
            not isinstance(found, dict)
            or not isinstance(found.get("spec", {}).get("replicas", 0), int)
            or "name" not in found.get("metadata", {})
        ):
            raise KubernetesError(f"{method} {path}: the response is not a Scale object")
        return found

    async def _version(self, group: str, resource: str) -> str:
        if (group, resource) not in self._versions:
            self._versions[group, resource] = await self._discover_version(group, resource)
        return self._versions[group, resource]

    async def _discover_version(self, group: str, resource: str) -> str:
        """Return the first version that can scale the resource. The group's preferred one, which is listed first, may lack it."""
        for version in await self._listed(f"/apis/{group}", "versions", "version"):
            if _VERSION.fullmatch(version) and f"{resource}/scale" in await self._listed(f"/apis/{group}/{version}", "resources", "name"):
                return version
        raise KubernetesError(f"no version of the API group {group} has the subresource {resource}/scale")

    async def _listed(self, path: str, member: str, key: str) -> list[str]:
        """Return one field of each entry in a discovery document's list."""
        found = await self._ask("GET", path)
        entries = found.get(member) if isinstance(found, dict) else None
        if not isinstance(entries, list):
            raise KubernetesError(f"GET {path}: the response lists no {member}")
        return [str(entry.get(key, "")) for entry in entries if isinstance(entry, dict)]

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
