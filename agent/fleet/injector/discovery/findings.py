"""What an operator should know about a Service or a route. The injector reports it, and so does the cluster check. Does no I/O."""

from collections.abc import Iterable
from typing import Any, NamedTuple

import yaml

from agent.fleet.injector.constants import AGENT, AGENT_CONFIG, INGRESS_PORT, PREFIX, REDIRECT, SERVICE_ANNOTATIONS
from agent.fleet.injector.discovery.catalog import Catalog
from agent.fleet.injector.discovery.objects import GrpcRoute, HttpRoute, ParentRef, Service
from agent.fleet.injector.findings import Finding
from agent.fleet.kubernetes.reflector import Key


class Condition(NamedTuple):
    """One entry of a route's status."""

    type: str
    holds: bool
    reason: str
    message: str = ""

    @property
    def is_healthy(self) -> bool:
        return self.holds != (self.type == "PartiallyInvalid")


def service_findings(catalog: Catalog, service: Service, pods: Iterable[dict[str, Any]]) -> list[Finding]:
    """`pods` are some of those that the Service selects. They matter only if it `needs_pods`."""
    found = [Finding("InvalidAnnotation", problem) for problem in catalog.problems(service)]
    labels = sorted(service.metadata.labels.keys() & SERVICE_ANNOTATIONS)
    found += [Finding("IneffectiveAnnotation", f"{name} has no effect as a label; make it an annotation") for name in labels]
    declared = catalog.declared.newest(service.key)
    if declared is not None and needs_pods(catalog, service):
        problems = {pod_problem(service, pod, declared.shards is not None) for pod in pods}
        found += [Finding("IneffectiveAnnotation", problem) for problem in sorted(problems) if problem]
    return found


def needs_pods(catalog: Catalog, service: Service) -> bool:
    """Whether the Service declares shards, scaling or a canary, which reach the coordinator through the agents of its pods."""
    declared = catalog.declared.newest(service.key)
    return declared is not None and bool(service.spec.selector and (declared.shards or declared.canary or declared.declaration.scaling))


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


def route_conditions(catalog: Catalog, route: HttpRoute, parent: Key, ref: ParentRef) -> list[Condition]:
    translation = catalog.translate(route)
    resolved = Condition("ResolvedRefs", holds=True, reason="ResolvedRefs")
    if translation.unresolved:
        messages = "; ".join(message for _, message in translation.unresolved)
        resolved = Condition("ResolvedRefs", holds=False, reason=translation.unresolved[0][0], message=messages)
    unsupported = "; ".join(translation.unsupported)
    refusal = _why_detached(catalog, route, catalog.services.newest(parent), ref)
    if refusal is None and not translation.routes:
        refusal = "UnsupportedValue", unsupported or "the route has no rules"
    if refusal is not None:
        return [Condition("Accepted", holds=False, reason=refusal[0], message=refusal[1]), resolved]
    partial = Condition("PartiallyInvalid", holds=True, reason="UnsupportedValue", message=f"Dropped Rule {unsupported}")
    return [Condition("Accepted", holds=True, reason="Accepted"), resolved, *([partial] if unsupported else [])]


def _why_detached(catalog: Catalog, route: HttpRoute, service: Service | None, ref: ParentRef) -> tuple[str, str] | None:
    """The reason and message, if no request to this parent follows the route."""
    ports = list(filter(ref.selects, service.spec.ports)) if service is not None and service.addresses else []
    if service is None or not ports:
        return "NoMatchingParent", "no Service with a ClusterIP has this name and port"
    if not catalog.is_discoverable(service):
        return "NoMatchingParent", "the Service has turned discovery off"
    ports = [port for port in ports if port.carries_requests]
    if not ports:
        return "NoMatchingParent", "the port's protocol or appProtocol rules out HTTP"
    namespace = route.metadata.namespace
    if not isinstance(route, GrpcRoute) and all(catalog.attached(catalog.grpc_routes, service, port, namespace) for port in ports):
        return "Conflicted", "a GRPCRoute takes precedence on this port"
    return None
