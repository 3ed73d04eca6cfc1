"""Builds the agent container, the redirect init container and their volumes."""

from hashlib import sha256
from typing import Any, Final

from agent.injector import constants
from agent.injector.config import InjectorConfig, SidecarConfig

POD_NAME_MAX: Final = 64
START_S: Final = 120
"""An agent that is not ready by then is started again; it takes half a second on a machine that is not busy."""
CLASSIC_LINGER_S: Final = 25
"""Beside the application (`classic`), the agent waits so long for it to end before it."""


def resources(wanted: SidecarConfig) -> dict[str, Any]:
    """Always set, or a HorizontalPodAutoscaler has no metrics for the pod. `wanted` has been through `resources.fit`."""
    return {
        "requests": {"cpu": wanted.cpu_request, "memory": wanted.memory_request},
        "limits": {"cpu": wanted.cpu_limit, "memory": wanted.memory_limit},
    }


def _restricted(user: int) -> dict[str, Any]:
    """What the Pod Security Standard "restricted" asks for."""
    return {
        "runAsNonRoot": True,
        "runAsUser": user,
        "runAsGroup": user,
        "allowPrivilegeEscalation": False,
        "readOnlyRootFilesystem": True,
        "capabilities": {"drop": ["ALL"]},
        "seccompProfile": {"type": "RuntimeDefault"},
    }


def _image(config: InjectorConfig) -> dict[str, Any]:
    policy = {"imagePullPolicy": config.image_pull_policy} if config.image_pull_policy else {}
    return {"image": config.image, **policy}


def _field(path: str) -> dict[str, Any]:
    return {"fieldRef": {"apiVersion": "v1", "fieldPath": path}}


def _everywhere(config: InjectorConfig, port: int) -> str:
    hosts = {"ipv4": "0.0.0.0", "ipv6": "[::]"}
    return ",".join(f"{hosts[family]}:{port}" for family in config.ip_families)


def agent_name(pod_name: str) -> str:
    """What of a pod's name is in its agent's id, which has 128 octets at most with a dot and the namespace. Pods that a cluster names
    itself fit; others may have names of 253."""
    if len(pod_name) <= POD_NAME_MAX:
        return "$(POD_NAME)"
    return f"{pod_name[: POD_NAME_MAX - 9]}-{sha256(pod_name.encode()).hexdigest()[:8]}"


def environment(config: InjectorConfig, wanted: SidecarConfig, pod_name: str = "") -> list[dict[str, Any]]:
    """What differs from pod to pod; the rest is in the agent's file."""
    found: dict[str, Any] = {
        "POD_NAME": _field("metadata.name"),
        "POD_NAMESPACE": _field("metadata.namespace"),
        "POD_IP": _field("status.podIP"),
        "PILOTFISH_AGENT_ID": f"{agent_name(pod_name)}.$(POD_NAMESPACE)",
        # There where the cluster copies it from the node (Kubernetes 1.35); empty elsewhere.
        "PILOTFISH_AGENT_ZONE": _field("metadata.labels['topology.kubernetes.io/zone']"),
        "PILOTFISH_LISTEN_EGRESS": f"127.0.0.1:{constants.EGRESS_PORT}",
        "PILOTFISH_LISTEN_ADMIN": f"127.0.0.1:{constants.ADMIN_PORT}",
        "PILOTFISH_LISTEN_HEALTH": _everywhere(config, constants.HEALTH_PORT),
        "PILOTFISH_CACHE_SIZE": str(wanted.cache_size),
        "PILOTFISH_LOG_LEVEL": wanted.log_level,
    }
    if wanted.admin == "agent":
        found["PILOTFISH_LISTEN_ADMIN"] = found["PILOTFISH_ADMIN"] = f"unix:{constants.DATA_FOLDER}/admin.sock"
    if wanted.service:
        found["PILOTFISH_CONTROL_SERVICE"] = wanted.service
    if config.discovery is not None:
        # Discovery decides which peers use mTLS, so such pods get it from the issuer's authenticated listener.
        server = config.issuer if config.issuer is not None and wanted.mtls != "disabled" else config.discovery
        found["PILOTFISH_DISCOVERY_SERVER"] = server.url
        found["PILOTFISH_DISCOVERY_NAMESPACE"] = _field("metadata.namespace")
        found["PILOTFISH_DISCOVERY_NODE"] = _field("spec.nodeName")
    if config.region:
        found["PILOTFISH_AGENT_REGION"] = config.region
    if wanted.mode == "transparent":
        hosts = {"ipv4": "127.0.0.1", "ipv6": "[::1]"}
        found["PILOTFISH_LISTEN_TRANSPARENT"] = ",".join(f"{hosts[family]}:{constants.TRANSPARENT_PORT}" for family in config.ip_families)
    if wanted.inbound_port or wanted.mtls != "disabled":
        found["PILOTFISH_LISTEN_INGRESS"] = _everywhere(config, constants.INGRESS_PORT)
    if wanted.inbound_port:
        found["PILOTFISH_APPLICATION_ENDPOINTS"] = f"127.0.0.1:{wanted.inbound_port}"
    if wanted.inbound_port and wanted.ingress_policy:
        found["PILOTFISH_INGRESS_POLICY"] = ",".join(wanted.ingress_policy)
    if wanted.passthrough_policy:
        found["PILOTFISH_PASSTHROUGH_POLICY"] = ",".join(wanted.passthrough_policy)
    return [{"name": name, "valueFrom" if isinstance(value, dict) else "value": value} for name, value in found.items()]


def agent_container(config: InjectorConfig, wanted: SidecarConfig, native: bool, pod_name: str = "") -> dict[str, Any]:
    """The agent's container. native: as an init container that goes on; else one of the pod's containers, the first."""
    ports = [{"name": "pilotfish-http", "containerPort": constants.HEALTH_PORT, "protocol": "TCP"}]
    if wanted.inbound_port:
        ports.append({"name": "pilotfish-in", "containerPort": constants.INGRESS_PORT, "protocol": "TCP"})
    leave = ["pilotfish", "pod", "leave"]
    container: dict[str, Any] = {
        "name": constants.AGENT,
        **_image(config),
        "command": ["pilotfish", "agent", "--config", f"{constants.CONFIG_FOLDER}/{constants.CONFIG_FILE}"],
        "env": environment(config, wanted, pod_name),
        "ports": ports,
        "resources": resources(wanted),
        "securityContext": _restricted(config.user),
        "volumeMounts": [
            {"name": constants.CONFIG_VOLUME, "mountPath": constants.CONFIG_FOLDER, "readOnly": True},
            {"name": wanted.data_volume or constants.DATA_VOLUME, "mountPath": constants.DATA_FOLDER},
            *([{"name": constants.SECRET_VOLUME, "mountPath": constants.SECRET_FOLDER, "readOnly": True}] if wanted.secret else []),
        ],
        "startupProbe": _probe("/readyz/outbound", 1, START_S),
        "readinessProbe": _probe("/readyz", 2, 2),
        "livenessProbe": _probe("/healthz", 10, 6),
        "lifecycle": {"preStop": {"exec": {"command": leave}}},
    }
    if native:
        container["restartPolicy"] = "Always"
    else:
        # The next container is started when this hook has ended. All are told to end at once: the agent has to wait for the others.
        wait = ["pilotfish", "pod", "await", "--timeout", f"{START_S}s"]
        container["lifecycle"] = {
            "postStart": {"exec": {"command": wait}},
            "preStop": {"exec": {"command": [*leave, "--after-others", f"{CLASSIC_LINGER_S}s"]}},
        }
    return container


def _probe(path: str, period_s: int, failures: int) -> dict[str, Any]:
    return {
        "httpGet": {"path": path, "port": constants.HEALTH_PORT, "scheme": "HTTP"},
        "periodSeconds": period_s,
        "timeoutSeconds": 2,
        "failureThreshold": failures,
    }


def redirect_command(config: InjectorConfig, wanted: SidecarConfig) -> list[str]:
    """What makes the kernel send the pod's connections to the agent."""
    words = ["pilotfish", "pod", "redirect", "--agent-user", str(config.user), "--outbound-ports", ",".join(wanted.outbound_ports)]
    if wanted.exclude_outbound_ports:
        words += ["--exclude-outbound-ports", ",".join(wanted.exclude_outbound_ports)]
    if wanted.exclude_outbound_networks:
        words += ["--exclude-outbound-networks", ",".join(wanted.exclude_outbound_networks)]
    if wanted.mtls != "disabled":
        words += ["--all-inbound", "--exclude-inbound-ports=" + ",".join(wanted.exclude_inbound_ports)]
    elif wanted.inbound_port:
        words += ["--inbound-port", str(wanted.inbound_port)]
    return [*words, "--families", ",".join(config.ip_families)]


def redirect_container(config: InjectorConfig, wanted: SidecarConfig) -> dict[str, Any]:
    """The one that needs a privilege: it changes the pod's network, and ends."""
    return {
        "name": constants.REDIRECT,
        **_image(config),
        "command": redirect_command(config, wanted),
        "resources": resources(wanted),  # it ends before the agent starts, so it adds nothing to the pod's total
        "securityContext": {
            **_restricted(0),
            "runAsNonRoot": False,
            "capabilities": {"drop": ["ALL"], "add": ["NET_ADMIN"]},
        },
    }


def volumes(wanted: SidecarConfig, common_secret: str = "") -> list[dict[str, Any]]:
    """The agent's configuration, and room for what it keeps over a restart of its container. common_secret: what agents have whose pods
    name none; its files are there beside those of the pod's own, since a common configuration names them."""
    source: dict[str, Any]
    if wanted.config:
        source = {"configMap": {"name": wanted.config}}  # all of it: a plugin's file may be there too
    else:
        annotation = _field(f"metadata.annotations['{constants.AGENT_CONFIG}']")
        source = {"downwardAPI": {"items": [{"path": constants.CONFIG_FILE, **annotation}]}}
    found = [{"name": constants.CONFIG_VOLUME, **source}, {"name": constants.DATA_VOLUME, "emptyDir": {"sizeLimit": "256Mi"}}]
    if not wanted.secret:
        return found
    if common_secret in ("", wanted.secret):
        return [*found, {"name": constants.SECRET_VOLUME, "secret": {"secretName": wanted.secret}}]
    sources = [{"secret": {"name": common_secret, "optional": True}}, {"secret": {"name": wanted.secret}}]
    return [*found, {"name": constants.SECRET_VOLUME, "projected": {"sources": sources}}]
