"""Admission warnings for valid pods that will not work with an agent as they did without one."""

from collections.abc import Collection
from typing import Any

from agent.fleet.injector.cluster_domain import cluster_domain
from agent.fleet.injector.config import InjectorConfig, SidecarConfig
from agent.fleet.injector.constants import INGRESS_PORT, PREFIX


def dns_warnings(spec: dict[str, Any], config: InjectorConfig, sidecar: SidecarConfig) -> list[str]:
    """The agent reaches the injector and the coordinators by names that end in `.svc`, which need the cluster's DNS and search list."""
    if config.discovery is None and sidecar.mtls == "disabled":
        return []
    policy, domain = spec.get("dnsPolicy"), cluster_domain()
    searches = [name.rstrip(".") for name in (spec.get("dnsConfig") or {}).get("searches") or ()]
    if policy == "Default":
        fix = "use dnsPolicy ClusterFirst"
    elif policy == "None" and domain not in searches:
        fix = f"add {domain} to dnsConfig.searches"
    else:
        return []
    effect = "service discovery is off" if sidecar.mtls == "disabled" else "it gets no certificate and the application does not start"
    return [f"pilotfish: with dnsPolicy {policy} the agent cannot resolve the injector's name, so {effect}: {fix}"]


def init_container_warnings(spec: dict[str, Any], sidecar: SidecarConfig, native: bool) -> list[str]:
    """A classic sidecar starts after the init containers, so they have no identity."""
    if native or sidecar.mtls == "disabled" or not spec.get("initContainers"):
        return []
    return ["pilotfish: init containers run before a classic sidecar, so pods with strict mTLS reset their connections"]


def override_warnings(annotations: Collection[str], requested: SidecarConfig, sidecar: SidecarConfig) -> list[str]:
    """Name the annotations and configured defaults that mTLS has replaced in `sidecar`."""
    warnings = []
    built_in = SidecarConfig()
    chose_mode = PREFIX + "mode" in annotations or requested.mode != built_in.mode
    if chose_mode and requested.mode != sidecar.mode:
        warnings.append(
            f"pilotfish: the mode is transparent, not {requested.mode}, because {sidecar.mtls} mTLS redirects connections. "
            f"To avoid NET_ADMIN, set {PREFIX}redirect to node, or to none to keep the mode"
        )
    if requested.outbound_ports not in (built_in.outbound_ports, sidecar.outbound_ports):
        warnings.append(f"pilotfish: mTLS redirects every outbound port, despite the injector's default; set {PREFIX}outbound-ports")
    return warnings


def unprotected_port_warnings(spec: dict[str, Any], sidecar: SidecarConfig) -> list[str]:
    """Without a redirect, callers can bypass the agent of a pod that means to refuse some of them."""
    if sidecar.redirect != "none":
        return []
    if sidecar.mtls != "strict" and not sidecar.allow_callers:
        bypass = f"pilotfish: with redirect none, requests to port {sidecar.inbound_port} bypass the agent"
        return [f"{bypass}. Bind it to 127.0.0.1, and point its Service at port {INGRESS_PORT}"] if sidecar.inbound_port else []
    ports = [port for container in spec["containers"] for port in container.get("ports") or ()]
    if not ports and not sidecar.inbound_port:
        return []
    return [
        "pilotfish: with redirect none, the application's own ports accept any caller without mTLS. "
        f"Bind it to 127.0.0.1, set {PREFIX}inbound-port, and point its Service at port {INGRESS_PORT}"
    ]


def unused_annotations(annotations: Collection[str], sidecar: SidecarConfig) -> list[str]:
    """Describe each of a pod's own annotations that its other settings leave without effect."""
    has_mtls = sidecar.mtls != "disabled"
    redirects_everything = has_mtls and sidecar.redirect != "none"
    redirects_outbound = sidecar.mode == "transparent" or redirects_everything
    needs = {
        "outbound-ports": (redirects_outbound, "transparent mode"),
        "exclude-outbound-ports": (redirects_outbound, "transparent mode"),
        "exclude-outbound-networks": (redirects_outbound, "transparent mode"),
        "ingress-policy": (bool(sidecar.inbound_port), f"{PREFIX}inbound-port"),
        "exclude-inbound-ports": (redirects_everything, "mTLS and a redirect"),
        "metrics": (has_mtls, "mTLS"),
    }
    return [
        f"{PREFIX}{name} has no effect without {need}"
        for name, (is_met, need) in needs.items()
        if PREFIX + name in annotations and not is_met
    ]
