"""Builds the agent container, the redirect init container and their volumes."""

from hashlib import sha256
from typing import Any, Final

import msgspec

from agent.core import pod_environment
from agent.fleet.injector import constants
from agent.fleet.injector.annotations import agent_image
from agent.fleet.injector.config import InjectorConfig, SidecarConfig
from agent.fleet.injector.redirect import Redirection

POD_NAME_MAX: Final = 64
START_S: Final = 120
"""An agent that is not ready by then is restarted. Startup takes half a second on an idle machine."""
CLASSIC_LINGER_S: Final = 25
"""How long a `classic` sidecar waits for the application to exit first."""


def resources(sidecar: SidecarConfig) -> dict[str, Any]:
    """Always set, or a HorizontalPodAutoscaler has no metrics for the pod. `sidecar` has been through `resources.fit`."""
    return {
        "requests": {"cpu": sidecar.cpu_request, "memory": sidecar.memory_request},
        "limits": {"cpu": sidecar.cpu_limit, "memory": sidecar.memory_limit},
    }


def _restricted(user: int) -> dict[str, Any]:
    """Return a security context that meets the "restricted" Pod Security Standard."""
    return {
        "runAsNonRoot": True,
        "runAsUser": user,
        "runAsGroup": user,
        "allowPrivilegeEscalation": False,
        "readOnlyRootFilesystem": True,
        "capabilities": {"drop": ["ALL"]},
        "seccompProfile": {"type": "RuntimeDefault"},
    }


def _image(config: InjectorConfig, own: str = "") -> dict[str, Any]:
    policy = {"imagePullPolicy": config.image_pull_policy} if config.image_pull_policy else {}
    return {"image": own or config.image, **policy}


def _field(path: str) -> dict[str, Any]:
    return {"fieldRef": {"apiVersion": "v1", "fieldPath": path}}


def _wildcard_addresses(config: InjectorConfig, port: int) -> str:
    hosts = {"ipv4": "0.0.0.0", "ipv6": "[::]"}
    return ",".join(f"{hosts[family]}:{port}" for family in config.ip_families)


def agent_name(pod_name: str) -> str:
    """Return the pod name part of the agent ID, which is limited to 128 bytes including a dot and the namespace.

    Generated pod names fit; explicit ones can have 253 characters and are shortened.
    """
    if len(pod_name) <= POD_NAME_MAX:
        return "$(POD_NAME)"
    return f"{pod_name[: POD_NAME_MAX - 9]}-{sha256(pod_name.encode()).hexdigest()[:8]}"


def environment(config: InjectorConfig, sidecar: SidecarConfig, pod_name: str = "") -> list[dict[str, Any]]:
    """Return the per-pod settings as environment variables. The rest are in the agent's configuration file."""
    found: dict[str, Any] = {
        "POD_NAME": _field("metadata.name"),
        "POD_NAMESPACE": _field("metadata.namespace"),
        "POD_IP": _field("status.podIP"),
        "NODE_NAME": _field("spec.nodeName"),
        "PILOTFISH_AGENT_ID": f"{agent_name(pod_name)}.$(POD_NAMESPACE)",
        # Kubernetes 1.35 copies this label from the node. On older clusters it is empty.
        "PILOTFISH_AGENT_ZONE": _field("metadata.labels['topology.kubernetes.io/zone']"),
        "PILOTFISH_LISTEN_EGRESS": f"127.0.0.1:{constants.EGRESS_PORT}",
        "PILOTFISH_LISTEN_ADMIN": f"127.0.0.1:{constants.ADMIN_PORT}",
        "PILOTFISH_LISTEN_HEALTH": _wildcard_addresses(config, constants.HEALTH_PORT),
        "PILOTFISH_CACHE_SIZE": str(sidecar.cache_size),
        "PILOTFISH_LOG_LEVEL": sidecar.log_level,
    }
    if sidecar.admin == "agent":
        found["PILOTFISH_LISTEN_ADMIN"] = found["PILOTFISH_ADMIN"] = f"unix:{constants.DATA_FOLDER}/admin.sock"
    if sidecar.config:
        found[pod_environment.BASE_CONFIG_VARIABLE] = _field(f"metadata.annotations['{constants.AGENT_CONFIG}']")
    if sidecar.mtls != "disabled" or sidecar.inbound_port:
        found[pod_environment.UID_VARIABLE] = _field("metadata.uid")
    if sidecar.forwarded_headers:
        found["PILOTFISH_HEADERS_FORWARDED"] = sidecar.forwarded_headers
    if sidecar.secret:
        found[pod_environment.SECRET_VARIABLE] = constants.SECRET_FOLDER
    if not sidecar.data_volume:
        found[pod_environment.EPHEMERAL_VARIABLE] = constants.DATA_FOLDER
    if sidecar.service:
        found["PILOTFISH_CONTROL_SERVICE"] = sidecar.service
    if config.discovery is not None:
        # Discovery decides which peers use mTLS, so such pods get it from the issuer's authenticated listener.
        server = config.issuer if config.issuer is not None and sidecar.mtls != "disabled" else config.discovery
        found["PILOTFISH_DISCOVERY_SERVER"] = server.url
        found["PILOTFISH_DISCOVERY_NAMESPACE"] = _field("metadata.namespace")
        found["PILOTFISH_DISCOVERY_NODE"] = _field("spec.nodeName")
    if config.region:
        found["PILOTFISH_AGENT_REGION"] = config.region
    if sidecar.mode == "transparent":
        hosts = {"ipv4": "127.0.0.1", "ipv6": "[::1]"}
        found["PILOTFISH_LISTEN_TRANSPARENT"] = ",".join(f"{hosts[family]}:{constants.TRANSPARENT_PORT}" for family in config.ip_families)
    if config.sql_router and sidecar.redirect == "none" and sidecar.mtls != "disabled":
        found["PILOTFISH_SQL_ROUTER"] = config.sql_router
    if sidecar.inbound_port or (sidecar.mtls != "disabled" and sidecar.redirect != "none"):
        found["PILOTFISH_LISTEN_INGRESS"] = _wildcard_addresses(config, constants.INGRESS_PORT)
    if sidecar.inbound_port:
        found["PILOTFISH_APPLICATION_ENDPOINTS"] = f"127.0.0.1:{sidecar.inbound_port}"
    if sidecar.inbound_port and sidecar.ingress_policy:
        found["PILOTFISH_INGRESS_POLICY"] = ",".join(sidecar.ingress_policy)
    if sidecar.passthrough_policy:
        found["PILOTFISH_PASSTHROUGH_POLICY"] = ",".join(sidecar.passthrough_policy)
    return [{"name": name, "valueFrom" if isinstance(value, dict) else "value": value} for name, value in found.items()]


def agent_container(config: InjectorConfig, sidecar: SidecarConfig, native: bool, pod_name: str = "") -> dict[str, Any]:
    """Build the agent's container: a restartable init container if `native`, otherwise the pod's first ordinary container."""
    ports = [{"name": "pilotfish-http", "containerPort": constants.HEALTH_PORT, "protocol": "TCP"}]
    if sidecar.inbound_port:
        ports.append({"name": "pilotfish-in", "containerPort": constants.INGRESS_PORT, "protocol": "TCP"})
    if sidecar.metrics:
        ports.append({"name": "pilotfish-app", "containerPort": constants.PROBE_PORT, "protocol": "TCP"})
    leave = ["pilotfish", "pod", "leave"]
    container: dict[str, Any] = {
        "name": constants.AGENT,
        **_image(config, agent_image(sidecar, config)),
        "command": ["pilotfish", "agent", "--config", f"{constants.CONFIG_FOLDER}/{constants.CONFIG_FILE}"],
        "env": environment(config, sidecar, pod_name),
        "ports": ports,
        "resources": resources(sidecar),
        "securityContext": _restricted(config.user),
        "volumeMounts": [
            {"name": constants.CONFIG_VOLUME, "mountPath": constants.CONFIG_FOLDER, "readOnly": True},
            {"name": sidecar.data_volume or constants.DATA_VOLUME, "mountPath": constants.DATA_FOLDER},
            *([{"name": constants.SECRET_VOLUME, "mountPath": constants.SECRET_FOLDER, "readOnly": True}] if sidecar.secret else []),
        ],
        "startupProbe": _probe("/readyz/outbound", 1, START_S),
        "readinessProbe": _probe("/readyz", 2, 2),
        "livenessProbe": _probe("/healthz", 10, 6),
        "lifecycle": {"preStop": {"exec": {"command": leave}}},
    }
    if native:
        container["restartPolicy"] = "Always"
    else:
        # postStart delays the next container until the agent is ready. All are signalled together, so preStop waits for the others.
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


def has_redirect(sidecar: SidecarConfig) -> bool:
    """An inbound port is redirected in every mode, or callers would reach it without passing through the agent."""
    return sidecar.mode == "transparent" or (bool(sidecar.inbound_port) and sidecar.redirect != "none")


def redirect_command(config: InjectorConfig, sidecar: SidecarConfig) -> list[str]:
    """Return the command that redirects the pod's connections to the agent."""
    command = ["pilotfish", "pod", "redirect", "--agent-user", str(config.user), "--outbound-ports", ",".join(sidecar.outbound_ports)]
    if sidecar.exclude_outbound_ports:
        command += ["--exclude-outbound-ports", ",".join(sidecar.exclude_outbound_ports)]
    if sidecar.exclude_outbound_networks:
        command += ["--exclude-outbound-networks", ",".join(sidecar.exclude_outbound_networks)]
    if sidecar.mtls != "disabled":
        command += ["--all-inbound", "--exclude-inbound-ports=" + ",".join(sidecar.exclude_inbound_ports)]
    elif sidecar.inbound_port:
        command += ["--inbound-port", str(sidecar.inbound_port)]
    return [*command, "--families", ",".join(config.ip_families)]


def redirect_rules(config: InjectorConfig, sidecar: SidecarConfig) -> str:
    """Return the same redirection as JSON, for the node plugin."""
    has_mtls = sidecar.mtls != "disabled"
    redirection = Redirection(
        agent_user=config.user,
        outbound_ports=sidecar.outbound_ports,
        exclude_outbound_ports=sidecar.exclude_outbound_ports,
        exclude_outbound_networks=sidecar.exclude_outbound_networks,
        inbound_port=0 if has_mtls else sidecar.inbound_port,
        all_inbound=has_mtls,
        exclude_inbound_ports=sidecar.exclude_inbound_ports if has_mtls else (),
        families=config.ip_families,
    )
    return msgspec.json.encode(redirection).decode()


def redirect_container(config: InjectorConfig, sidecar: SidecarConfig) -> dict[str, Any]:
    """Build the init container that sets up redirection with NET_ADMIN, or waits without privileges until the node plugin has done so."""
    if sidecar.redirect == "node":
        command = ["pilotfish", "pod", "await-redirect", redirect_rules(config, sidecar)]
        security = _restricted(config.user)
    else:
        command = redirect_command(config, sidecar)
        security = {**_restricted(0), "runAsNonRoot": False, "capabilities": {"drop": ["ALL"], "add": ["NET_ADMIN"]}}
    return {
        "name": constants.REDIRECT,
        **_image(config),  # never the pod's own, because this container may run as root
        "command": command,
        "resources": resources(sidecar),  # it ends before the agent starts, so it adds nothing to the pod's total
        "securityContext": security,
    }


def volumes(sidecar: SidecarConfig, common_secret: str = "") -> list[dict[str, Any]]:
    """Build the volumes for the configuration, secrets and data that survives a container restart.

    `common_secret`, the default Secret, is mounted alongside the pod's own, because the shared configuration refers to its files.
    """
    source: dict[str, Any]
    if sidecar.config:
        source = {"configMap": {"name": sidecar.config}}  # mount every key: plugin files may be included
    else:
        annotation = _field(f"metadata.annotations['{constants.AGENT_CONFIG}']")
        source = {"downwardAPI": {"items": [{"path": constants.CONFIG_FILE, **annotation}]}}
    found = [{"name": constants.CONFIG_VOLUME, **source}, {"name": constants.DATA_VOLUME, "emptyDir": {"sizeLimit": "256Mi"}}]
    if not sidecar.secret:
        return found
    if common_secret in ("", sidecar.secret):
        return [*found, {"name": constants.SECRET_VOLUME, "secret": {"secretName": sidecar.secret}}]
    sources = [{"secret": {"name": common_secret, "optional": True}}, {"secret": {"name": sidecar.secret}}]
    return [*found, {"name": constants.SECRET_VOLUME, "projected": {"sources": sources}}]
