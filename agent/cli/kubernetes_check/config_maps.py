"""Finds pods whose agent reads its ConfigMap alone, but will get more of the chart's configuration when the pod is recreated."""

from collections.abc import Iterator
from functools import cache

import yaml

from agent.app.pod_config import inherited_sections
from agent.cli.kubectl import Kubectl
from agent.cli.kubernetes_check.finding import ClusterFinding, warning
from agent.cli.kubernetes_check.objects import Pod, Pods
from agent.cli.kubernetes_check.release import Release
from agent.core.pod_environment import BASE_CONFIG_VARIABLE
from agent.fleet.injector import constants
from agent.fleet.injector.pod import bound_ports
from agent.fleet.injector.policy import for_namespace


def check_config_maps(kubectl: Kubectl, release: Release, pods: Pods) -> Iterator[ClusterFinding]:
    """Raises KubectlError."""

    @cache
    def sections(namespace: str, name: str, base: str) -> list[str]:
        files = (kubectl.find("configmap", namespace, name) or {}).get("data") or {}
        try:
            return inherited_sections(base, files[constants.CONFIG_FILE])
        except KeyError, yaml.YAMLError:  # the agent reports these
            return []

    for pod in pods.all:
        _, base = for_namespace(release.config, release.agent_configs, pod.namespace)
        uses_fleet_port = any(port["containerPort"] in bound_ports(base) for port in pod.ports())
        name = _unmerged_config_map(pod)
        if name and not uses_fleet_port and (gained := sections(pod.namespace, name, base)):
            what = f"reads only the ConfigMap {name}, but its next pod also gets the chart's {', '.join(gained)}"
            do = f"To keep its settings, first add `cluster: null` to {constants.CONFIG_FILE} in that ConfigMap. {pod.restart}"
            yield warning("config-merge", pod.workload, what, do)


def _unmerged_config_map(pod: Pod) -> str:
    if pod.agent is None or any(variable["name"] == BASE_CONFIG_VARIABLE for variable in pod.agent.get("env") or ()):
        return ""
    volumes = {volume["name"]: volume for volume in pod.manifest["spec"].get("volumes") or ()}
    return str(volumes.get(constants.CONFIG_VOLUME, {}).get("configMap", {}).get("name", ""))
