"""Finds out why a Service's annotations would have no effect on its pods."""

from typing import Any

import yaml

from agent.fleet.injector.constants import AGENT, AGENT_CONFIG, INGRESS_PORT, PREFIX, REDIRECT
from agent.fleet.injector.discovery.objects import Service


def pod_problem(service: Service, pod: dict[str, Any], is_sharded: bool) -> str:
    """Return what keeps the pod from following the annotations, or an empty string."""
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
