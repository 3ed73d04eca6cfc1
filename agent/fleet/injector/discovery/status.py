"""Reports back to users: conditions on HTTPRoutes, and Events for invalid Service annotations.

Every injector replica computes the same reports, and writes are conditional, so no leader is needed.
"""

import asyncio
from collections.abc import Iterable
from typing import Any, Final
from urllib.parse import urlencode

import msgspec
import yaml

from agent.fleet.injector.constants import AGENT, AGENT_CONFIG, INGRESS_PORT, PREFIX, REDIRECT
from agent.fleet.injector.discovery.annotations import is_discoverable, traffic_policy
from agent.fleet.injector.discovery.catalog import Catalog
from agent.fleet.injector.discovery.http_routes import Translation
from agent.fleet.injector.discovery.objects import HttpRoute, ParentRef, Service
from agent.fleet.injector.events import timestamp, warning_event
from agent.fleet.kubernetes.client import Kubernetes, KubernetesError
from agent.fleet.kubernetes.reflector import Key
from agent.runtime.log import Logger

GATEWAY_API: Final = "/apis/gateway.networking.k8s.io/v1"
CONTROLLER: Final = "pilotfish.io/mesh"
PODS_CHECKED: Final = 5


def pod_problem(service: Service, pod: dict[str, Any], is_sharded: bool) -> str:
    """Return what keeps the pod from following its Service's annotations, or an empty string."""
    annotations = pod["metadata"].get("annotations") or {}
    containers = (*(pod["spec"].get("initContainers") or ()), *(pod["spec"].get("containers") or ()))
    agent = next((one for one in containers if one["name"] == AGENT), None)
    if agent is None:
        return "its pods have no agent: label the namespace pilotfish.io/inject=enabled, and restart them"
    has_own_file = AGENT_CONFIG not in annotations
    if not has_own_file and not _has_control(annotations[AGENT_CONFIG]):
        return "its pods' agents have no coordinator: enable it, add the namespace to the chart's fleet.namespaces, and restart them"
    if not is_sharded:
        return ""
    variables = {variable["name"] for variable in agent.get("env") or ()}
    if not has_own_file and "PILOTFISH_APPLICATION_ENDPOINTS" not in variables:
        return f"its pods cannot own shards: give them the annotation {PREFIX}inbound-port"
    is_redirected = any(one["name"] == REDIRECT for one in containers)
    if not is_redirected and not any(port.targets_agent for port in service.spec.ports):
        return f"callers without a sidecar bypass its pods' agents, so any pod serves any key: set targetPort to {INGRESS_PORT}"
    return ""


def _has_control(agent_config: str) -> bool:
    try:
        config = yaml.safe_load(agent_config)
    except yaml.YAMLError:  # edited after admission
        return True
    return not isinstance(config, dict) or "control" in config


class StatusWriter:
    def __init__(self, api: Kubernetes, catalog: Catalog, log: Logger) -> None:
        self._api = api
        self._catalog = catalog
        self._log = log
        self._unchecked: dict[Key, Service] = {}
        self._without_pods: dict[Key, Service] = {}
        """Services to check again once they have a pod."""
        self._outdated = False

    def service_changed(self, old: Service | None, new: Service | None) -> None:
        self._outdated = True
        if new is not None and (old is None or (old.metadata.annotations, old.spec) != (new.metadata.annotations, new.spec)):
            self._unchecked[new.key] = new
        if old is not None and new is None:
            self._without_pods.pop(old.key, None)

    def endpoints_changed(self, key: Key) -> None:
        if key in self._without_pods:
            self._unchecked.setdefault(key, self._without_pods.pop(key))

    def route_changed(self) -> None:
        self._outdated = True

    async def flush(self, routes: Iterable[HttpRoute]) -> None:
        """Write what has changed. The next call retries failed status updates."""
        routes = list(routes) if self._outdated or self._unchecked else []  # the collections change during the writes
        while self._unchecked:
            _, service = self._unchecked.popitem()
            ignored = [f"{problem}; the Service's traffic policy is ignored" for problem in traffic_policy(service.metadata.annotations)[1]]
            for problem in (*ignored, *self._catalog.problems(service)):
                await self._warn(service, "InvalidAnnotation", problem)
            if problem := await self._why_ineffective(service):
                await self._warn(service, "IneffectiveAnnotation", problem)
        if not self._outdated:
            return
        self._outdated = False
        for route in routes:
            await asyncio.sleep(0)  # admission reviews share the event loop
            ours = self._parent_statuses(route)
            if ours != [parent for parent in route.status.parents if parent.get("controllerName") == CONTROLLER]:
                others = [parent for parent in route.status.parents if parent.get("controllerName") != CONTROLLER]
                patch = {"metadata": {"resourceVersion": route.metadata.resource_version}, "status": {"parents": others + ours}}
                path = f"{GATEWAY_API}/namespaces/{route.metadata.namespace}/{route.plural}/{route.metadata.name}/status"
                await self._write("PATCH", path, patch)

    async def _why_ineffective(self, service: Service) -> str:
        """Look at a few pods of a Service that declares shards, scaling or a canary."""
        self._without_pods.pop(service.key, None)
        declared = self._catalog.declared.newest(service.key)
        if declared is None or not service.spec.selector or not (declared.shards or declared.canary or declared.declaration.scaling):
            return ""
        selector = ",".join(f"{name}={value}" for name, value in service.spec.selector.items())
        query = urlencode({"labelSelector": selector, "limit": PODS_CHECKED})
        try:
            found = await self._api.ask("GET", f"/api/v1/namespaces/{service.metadata.namespace}/pods?{query}")
        except KubernetesError:
            found = {}
        pods = [pod for pod in found.get("items") or () if not pod["metadata"].get("deletionTimestamp")]
        if not pods:
            self._without_pods[service.key] = service
        return next(filter(None, (pod_problem(service, pod, declared.shards is not None) for pod in pods)), "")

    async def _warn(self, service: Service, reason: str, problem: str) -> None:
        self._log.warning("invalid Service annotation", service="/".join(service.key), error=problem)
        event = warning_event("Service", service.metadata, reason, problem)
        await self._write("POST", f"/api/v1/namespaces/{service.metadata.namespace}/events", event)

    async def _write(self, method: str, path: str, body: dict[str, Any]) -> None:
        try:
            await self._api.ask(method, path, body, "application/merge-patch+json" if method == "PATCH" else "application/json")
        except KubernetesError as error:
            if error.status not in (404, 409):  # deleted or changed meanwhile, which the watch reports
                self._log.warning("cannot write status", error=str(error))
                self._outdated = True
                await asyncio.sleep(max(error.retry_after_s, 1))

    def _parent_statuses(self, route: HttpRoute) -> list[dict[str, Any]]:
        statuses = []
        for key, ref in route.service_parents():
            identity = {"controllerName": CONTROLLER, "parentRef": msgspec.to_builtins(ref)}
            previous = next((parent for parent in route.status.parents if all(parent.get(k) == v for k, v in identity.items())), {})
            since = {(one.get("type"), one.get("status")): one.get("lastTransitionTime") for one in previous.get("conditions", ())}
            conditions = [
                {
                    "type": kind,
                    "status": str(holds),
                    "reason": reason,
                    "message": message[:4096],
                    "observedGeneration": route.metadata.generation,
                    "lastTransitionTime": since.get((kind, str(holds))) or timestamp(),
                }
                for kind, holds, reason, message in _conditions(self._catalog.translate(route), self._catalog.services.newest(key), ref)
            ]
            statuses.append({**identity, "conditions": conditions})
        return statuses


def _conditions(translation: Translation, service: Service | None, ref: ParentRef) -> list[tuple[str, bool, str, str]]:
    resolved = ("ResolvedRefs", True, "ResolvedRefs", "")
    if translation.unresolved:
        resolved = ("ResolvedRefs", False, translation.unresolved[0][0], "; ".join(message for _, message in translation.unresolved))
    unsupported = "; ".join(translation.unsupported)
    if service is None or not service.addresses or not any(map(ref.selects, service.spec.ports)):
        return [("Accepted", False, "NoMatchingParent", "no Service with a ClusterIP has this name and port"), resolved]
    if not is_discoverable(service.metadata.annotations):
        return [("Accepted", False, "NoMatchingParent", "the Service has turned discovery off"), resolved]
    if not translation.routes:
        return [("Accepted", False, "UnsupportedValue", unsupported or "the route has no rules"), resolved]
    partial = [("PartiallyInvalid", True, "UnsupportedValue", f"Dropped Rule {unsupported}")] if unsupported else []
    return [("Accepted", True, "Accepted", ""), resolved, *partial]
