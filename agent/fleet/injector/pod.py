"""Injects the agent into a pod manifest. Injection is idempotent."""

import copy
import functools
import json
import re
from collections.abc import Mapping, Sequence
from decimal import Decimal
from typing import Any, Final

import msgspec
import yaml
from msgspec.structs import replace

from agent import __version__
from agent.core import pod_environment
from agent.core.host_port import port_of
from agent.core.identity.config import PodCallers
from agent.core.pod_environment import CALLERS_VARIABLE
from agent.fleet.injector import constants, containers, record
from agent.fleet.injector.annotations import BadPod, Unprotected, is_wanted, memory_limit_problem
from agent.fleet.injector.application import GRACE_S, declared_probes, rewrite_all_probes, rewrite_probes, set_proxy_env, stop_later
from agent.fleet.injector.config import METRICS_TARGET, InjectorConfig, SidecarConfig
from agent.fleet.injector.other_meshes import other_mesh_problem
from agent.fleet.injector.pod_schema import shape_problem
from agent.fleet.injector.pod_warnings import (
    dns_warnings,
    init_container_warnings,
    override_warnings,
    unprotected_port_warnings,
    unused_annotations,
)
from agent.fleet.injector.policy import (
    UNKNOWN_NAMESPACE,
    Namespace,
    asks_for_protection,
    effective_settings,
    has_floor,
    pod_callers,
    restricts_callers,
)
from agent.fleet.injector.resources import Limit, application_capacity, fit, redirect_cpu
from agent.fleet.injector.workload import workload_name
from agent.fleet.kubernetes.declared_probes import METRICS_PATH, ProbeConfig
from agent.fleet.kubernetes.quantities import amount, is_guaranteed, written
from agent.fleet.ports import as_ranges, in_ranges

NATIVE_SINCE: Final = 29
"""KEP-753: sidecar containers are on by default."""
SLEEP_SINCE: Final = 30
"""KEP-3960: the `sleep` action is on by default."""
OS_LABELS: Final = ("kubernetes.io/os", "beta.kubernetes.io/os")
"""Node selector labels for the operating system. Few pods set `spec.os`."""
RESTART_PAUSE_S: Final = 310
"""The kubelet waits at most five minutes before it starts a container again."""
PASS_ALL: Final = "egress: { unmatched: pass }\n"
"""The default agent configuration."""


# What mTLS adds to a pod: interception of every port, a ServiceAccount token and the agent's `identity` section.


def intercept_everything(
    wanted: SidecarConfig, annotations: Mapping[str, str], agent_config: str, bound: frozenset[int], ports: Sequence[int]
) -> SidecarConfig:
    """The settings that mTLS implies. `bound`: the ports that `agent_config` names. `ports`: the peer ports that features declare."""
    own = [port for port in bound if port]
    if wanted.config or "cluster" in (yaml.safe_load(agent_config) or {}):
        own += ports
    outbound = wanted.outbound_ports if constants.PREFIX + "outbound-ports" in annotations else ("1-65535",)
    excluded = (*wanted.exclude_inbound_ports, *as_ranges(port for port in own if not in_ranges(port, wanted.exclude_inbound_ports)))
    return replace(wanted, mode="transparent", outbound_ports=outbound, exclude_inbound_ports=excluded)


def unprotected_ports(sidecar: SidecarConfig) -> tuple[str, ...]:
    """The ports at which callers must not use mTLS. Without a redirect, only the ingress listener accepts it."""
    if sidecar.redirect != "none":
        return sidecar.exclude_inbound_ports
    return f"1-{constants.INGRESS_PORT - 1}", f"{constants.INGRESS_PORT + 1}-65535"


def add_identity(spec: dict[str, Any], agent: dict[str, Any], config: InjectorConfig, wanted: SidecarConfig, callers: PodCallers) -> None:
    """Only the agent's container mounts the token. Raises BadPod."""
    issuer = config.issuer
    if issuer is None or not issuer.trust_bundle:
        raise BadPod("mTLS needs the issuer: set the chart's mtls.mode and let the injector roll out; --patch needs issuer.trust_bundle")
    identity: dict[str, object] = {
        "mode": wanted.mtls,
        "trust_domain": issuer.trust_domain,
        "issuer": {
            "url": issuer.url,
            "trust_bundle": issuer.trust_bundle,
            "token_file": f"{constants.TOKEN_FOLDER}/token",
            "directory": f"{constants.DATA_FOLDER}/identity",
        },
    }
    if wanted.redirect != "none":
        identity |= {"all_ports": True, "excluded_ports": wanted.exclude_inbound_ports}
    if wanted.allow_callers:  # an image from an earlier release reads only this
        identity["authorization"] = {"rules": [{"callers": wanted.allow_callers}]}
    agent["env"].append({"name": "PILOTFISH_IDENTITY", "value": json.dumps(identity)})
    agent["env"].append({"name": CALLERS_VARIABLE, "value": msgspec.json.encode(callers).decode()})
    agent["volumeMounts"].append({"name": constants.TOKEN_VOLUME, "mountPath": constants.TOKEN_FOLDER, "readOnly": True})
    token = {"audience": constants.TOKEN_AUDIENCE, "expirationSeconds": 3600, "path": "token"}
    spec["volumes"].append({"name": constants.TOKEN_VOLUME, "projected": {"sources": [{"serviceAccountToken": token}]}})


def redirect_scrapes(annotations: dict[str, str]) -> dict[str, str]:
    """Point the conventional Prometheus annotations at the agent, because Prometheus has no identity."""
    port, path = annotations.get("prometheus.io/port", ""), annotations.get("prometheus.io/path") or "/metrics"
    is_plain = annotations.get("prometheus.io/scrape") == "true" and annotations.get("prometheus.io/scheme", "http") == "http"
    target = f"{port}/{path.removeprefix('/')}"
    if not is_plain or not re.fullmatch(METRICS_TARGET, target) or int(port) in constants.OWN_PORTS:
        return annotations
    through_agent = {"prometheus.io/port": str(constants.PROBE_PORT), "prometheus.io/path": METRICS_PATH}
    return {constants.METRICS: target, **annotations, **through_agent}


class Injected(msgspec.Struct, frozen=True):
    """The result of injection. `pod` is a new manifest, or the original one if `reason` explains why it was skipped."""

    pod: dict[str, Any]
    reason: str = ""
    warnings: tuple[str, ...] = ()


def inject(
    pod: Any,
    config: InjectorConfig,
    agent_config: str = PASS_ALL,
    limits: Sequence[Limit] = (),
    ports: Sequence[int] = (),
    namespace: Namespace = UNKNOWN_NAMESPACE,
) -> Injected:
    """Inject the agent into a pod. Raises BadPod if the pod or its annotations are invalid."""
    if problem := shape_problem(pod):
        raise BadPod(problem)
    try:
        return _skip(pod, config, namespace) or _inject(pod, config, agent_config, limits, ports, namespace)
    except BadPod as error:
        declared = {**namespace.pod_defaults, **((pod.get("metadata") or {}).get("annotations") or {})}
        if config.enforce or has_floor(namespace, config) or asks_for_protection(declared, config.defaults):
            raise Unprotected(str(error)) from None
        raise


def _skip(pod: Any, config: InjectorConfig, namespace: Namespace) -> Injected | None:
    """The result for a pod that gets no agent. Raises BadPod if it must have one."""
    metadata = pod.get("metadata") or {}
    annotations = metadata.get("annotations") or {}
    has_opted_out = not is_wanted(annotations, metadata.get("labels") or {})
    if constants.MIRROR in annotations:
        reason = "it is the mirror of a static pod"
    else:
        reason = f"{constants.INJECT} is false" if has_opted_out else unsupported_reason(pod["spec"])
        if not reason:
            return None
        if has_floor(namespace, config):
            raise BadPod(f"namespace {namespace.name} enforces mTLS, but the pod can have no agent: {reason}")
        needs_agent = restricts_callers if has_opted_out else asks_for_protection
        if needs_agent(annotations, SidecarConfig()):
            raise BadPod(f"the pod's annotations ask for protection, but it can have no agent: {reason}")
    return Injected(pod, reason, () if has_opted_out else (f"pilotfish: no agent: {reason}",))


def _inject(
    pod: Any, config: InjectorConfig, agent_config: str, limits: Sequence[Limit], ports: Sequence[int], namespace: Namespace
) -> Injected:
    metadata = pod.get("metadata") or {}
    annotations = _own_annotations(pod)
    requested = effective_settings(annotations, namespace, config)
    warnings = [f"pilotfish: {text}" for text in unused_annotations(annotations, requested)]
    if requested.mtls != "disabled" and requested.redirect != "none":
        annotations = redirect_scrapes(annotations)
        requested = effective_settings(annotations, namespace, config)
    declared = {**namespace.pod_defaults, **annotations}
    new = copy.deepcopy(pod)
    spec = new["spec"]
    if constants.INJECTED in annotations:
        _strip(spec)
        if not spec.get("containers"):
            raise BadPod("the pod has no container other than the agent")
    if problem := other_mesh_problem((one["name"] for one in _all(spec)), metadata.get("labels") or {}, namespace.labels):
        raise BadPod(problem)
    base_config = agent_config
    if requested.config and (taken := _declared_ports(spec) & bound_ports(agent_config)):
        base_config = "{}"
        warnings.append(f"pilotfish: the pod uses the fleet's port {min(taken)}, so its agent reads only the ConfigMap {requested.config}")
    _refuse_conflicts(spec, constants.OWN_PORTS | bound_ports(base_config))
    if requested.data_volume and requested.data_volume not in (volume["name"] for volume in spec.get("volumes") or ()):
        raise BadPod(f"annotation {constants.PREFIX}data-volume: found {requested.data_volume!r}, expected one of the pod's volumes")
    native = kubernetes_minor(config) >= NATIVE_SINCE if requested.sidecar == "auto" else requested.sidecar == "native"
    sidecar, resource_warnings = fit(_with_implied(requested, declared, base_config, ports), spec, limits)
    if problem := memory_limit_problem(sidecar.memory_limit):  # a request becomes the limit in a Guaranteed pod
        raise BadPod(f"annotation {constants.PREFIX}memory-request: {problem}")
    warnings += resource_warnings
    warnings += override_warnings(declared, requested, sidecar)
    warnings += unprotected_port_warnings(spec, sidecar)
    warnings += dns_warnings(spec, config, sidecar)
    warnings += init_container_warnings(spec, sidecar, native)
    warnings += _application(spec, config, sidecar, native)
    warnings += _add(spec, config, sidecar, native, metadata.get("name") or "", limits)
    if not sidecar.config and not sidecar.data_volume:
        warnings += _ephemeral_warnings(agent_config)
    (agent,) = (one for one in _all(spec) if one["name"] == constants.AGENT)
    if workload := workload_name(metadata):
        agent["env"].append({"name": "PILOTFISH_AGENT_WORKLOAD", "value": workload})
    excluded = ""
    if sidecar.mtls != "disabled":
        add_identity(spec, agent, config, sidecar, pod_callers(annotations, namespace, config))
        excluded = ",".join(unprotected_ports(sidecar))
    agent["env"] += record.variables(record.record_of(requested, config, agent_config, excluded), annotations)
    added = {
        constants.INJECTED: __version__,
        constants.EXPENDABLE: _expendable(annotations.get(constants.EXPENDABLE) or ""),
        constants.AGENT_CONFIG: base_config,
    }
    if excluded:
        added[constants.EXCLUDE_INBOUND_PORTS] = excluded
    # A classic sidecar's pod gets its rules after its other init containers, which have no agent to be redirected to.
    if containers.has_redirect(sidecar) and sidecar.redirect == "node" and native:
        added[constants.REDIRECT_RULES] = containers.redirect_rules(config, sidecar)
    new["metadata"] = {**metadata, "labels": _labels(metadata.get("labels") or {}, sidecar), "annotations": {**annotations, **added}}
    return Injected(new, "", tuple(warnings))


def _own_annotations(pod: Any) -> dict[str, str]:
    """The pod's annotations as they were before an earlier injection, plus the mark of that injection. Raises BadPod."""
    annotations = (pod.get("metadata") or {}).get("annotations") or {}
    if constants.AGENT_CONFIG in annotations and constants.INJECTED not in annotations:
        raise BadPod(f"annotation {constants.AGENT_CONFIG} is reserved for the injector; name a ConfigMap with {constants.PREFIX}config")
    agent_env = next((one.get("env") or [] for one in _all(pod["spec"]) if one["name"] == constants.AGENT), [])
    environ = {variable["name"]: str(variable.get("value")) for variable in agent_env}
    if constants.INJECTED not in annotations and _is_copy(pod["spec"]):
        annotations = {**record.saved_annotations(environ), **annotations, constants.INJECTED: __version__}
    own = record.own_annotations(annotations, environ)
    own.pop(constants.REDIRECT_RULES, None)
    return own


def _with_implied(requested: SidecarConfig, declared: Mapping[str, str], agent_config: str, ports: Sequence[int]) -> SidecarConfig:
    """The settings with what the mTLS mode and the traffic mode imply."""
    if requested.mtls != "disabled" and requested.redirect != "none":
        return intercept_everything(requested, declared, agent_config, bound_ports(agent_config), ports)
    outbound_ports = requested.outbound_ports if requested.mode == "transparent" else ()
    metrics = "" if requested.mtls == "disabled" else requested.metrics
    return msgspec.structs.replace(requested, outbound_ports=outbound_ports, metrics=metrics)


def _labels(own: dict[str, str], sidecar: SidecarConfig) -> dict[str, str]:
    labels = {**own, constants.INJECTED: "true"}
    for label, applies in ((constants.MTLS, sidecar.mtls != "disabled"), (constants.METRICS, sidecar.metrics)):
        labels.pop(label, None)
        if applies:
            labels[label] = "true"
    return labels


def _is_copy(spec: dict[str, Any]) -> bool:
    """Whether the spec comes from an injected pod."""
    return {constants.CONFIG_VOLUME, constants.DATA_VOLUME} <= {volume["name"] for volume in spec.get("volumes") or ()}


def _expendable(volumes: str) -> str:
    """Add the agent's data volume to a comma-separated list."""
    others = [name for name in volumes.split(",") if name not in ("", constants.DATA_VOLUME)]
    return ",".join([*others, constants.DATA_VOLUME])


def _all(spec: dict[str, Any]) -> list[dict[str, Any]]:
    return [*(spec.get("initContainers") or ()), *(spec.get("containers") or ())]


def _declared_ports(spec: dict[str, Any]) -> set[int]:
    return {port["containerPort"] for container in _all(spec) for port in container.get("ports") or ()}


def unsupported_reason(spec: dict[str, Any]) -> str:
    """Return why a valid pod cannot run an agent, or an empty string."""
    if spec.get("hostNetwork"):
        return "the pod is in its node's network (hostNetwork), so it shares the node's ports and connections"
    nodes = spec.get("nodeSelector") or {}
    if "windows" in ((spec.get("os") or {}).get("name"), *(nodes.get(label) for label in OS_LABELS)):
        return "the agent runs on Linux"
    return ""


def _strip(spec: dict[str, Any]) -> None:
    """Remove what an earlier injection added."""
    before = [one for one in _all(spec) if one["name"] == constants.AGENT]
    for kind, names in (
        ("initContainers", (constants.AGENT, constants.REDIRECT)),
        ("containers", (constants.AGENT,)),
        ("volumes", constants.VOLUMES),
    ):
        if spec.get(kind):
            spec[kind] = [one for one in spec[kind] if one["name"] not in names]
            if not spec[kind]:
                del spec[kind]
    for container in before:
        _adjust_pod_resources(spec, container, -1)


@functools.lru_cache(maxsize=4)
def bound_ports(agent_config: str) -> frozenset[int]:
    """Return the peer-facing ports that this configuration binds, in addition to the standard ones."""
    found = set()
    rest = [yaml.safe_load(agent_config)]
    while rest:
        section = rest.pop()
        if isinstance(section, dict):
            rest.extend(section.values())
            port = port_of(str(section.get("bind", "")))
            if port is not None:
                found.add(port)
    return frozenset(found)


@functools.lru_cache(maxsize=4)
def _ephemeral_warnings(agent_config: str) -> tuple[str, ...]:
    environ = {pod_environment.EPHEMERAL_VARIABLE: constants.DATA_FOLDER}
    sections = [section for section in (yaml.safe_load(agent_config) or {}).values() if isinstance(section, dict)]
    return tuple(f"pilotfish: {warning}" for section in sections for warning in pod_environment.ephemeral_warnings(section, environ))


def _refuse_conflicts(spec: dict[str, Any], ports: frozenset[int]) -> None:
    """Raise BadPod if the pod uses a name or port that the agent needs."""
    for kind, taken, own in (
        ("container", _all(spec), (constants.AGENT, constants.REDIRECT)),
        ("volume", spec.get("volumes") or (), constants.VOLUMES),
    ):
        for one in taken:
            if one["name"] in own:
                raise BadPod(f"a {kind} of the pod is called {one['name']}, a name that the agent needs")
    for container in _all(spec):
        for port in container.get("ports") or ():
            if port.get("containerPort") in ports:
                raise BadPod(f"container {container['name']} has port {port['containerPort']}, which the agent needs in the same pod")


def _application(spec: dict[str, Any], config: InjectorConfig, sidecar: SidecarConfig, native: bool) -> list[str]:
    """Adjust the application's containers and return warnings."""
    warnings = []
    is_server = spec.get("restartPolicy") in (None, "", "Always")
    grace = spec.get("terminationGracePeriodSeconds")
    grace_s = GRACE_S if grace is None else grace
    for container in _all(spec) if native else spec["containers"]:  # a classic sidecar starts after the init containers
        if sidecar.mode == "proxy":
            taken = set_proxy_env(container)
            if taken:
                warnings.append(f"pilotfish: container {container['name']} sets {taken[0]} itself, so its requests bypass the agent")
        if sidecar.mode == "transparent" and sidecar.mtls != "disabled":
            rewrite_all_probes(container)
        elif containers.has_redirect(sidecar) and sidecar.inbound_port:
            rewrite_probes(container, sidecar.inbound_port)
        context = {**(spec.get("securityContext") or {}), **(container.get("securityContext") or {})}
        if sidecar.mode == "transparent" and context.get("runAsUser") == config.user:
            warnings.append(f"pilotfish: container {container['name']} runs as user {config.user}, whose connections are not redirected")
    for container in spec["containers"]:
        if is_server:
            stop_later(container, sidecar, grace_s, kubernetes_minor(config) >= SLEEP_SINCE)
    return warnings


def kubernetes_minor(config: InjectorConfig) -> int:
    found = re.match(r"v?1\.([0-9]+)", config.kubernetes)
    return int(found[1]) if found else 0


def _add(
    spec: dict[str, Any], config: InjectorConfig, wanted: SidecarConfig, native: bool, pod_name: str, limits: Sequence[Limit]
) -> list[str]:
    """Add the agent's containers and volumes, and return warnings."""
    warnings = []
    agent = containers.agent_container(config, wanted, native, pod_name)
    agent["env"].append({"name": pod_environment.CAPACITY_VARIABLE, "value": json.dumps(application_capacity(spec))})
    redirect = [containers.redirect_container(config, wanted)] if containers.has_redirect(wanted) else []
    if redirect and native and is_guaranteed([agent, *spec["containers"]]):
        for quantities in redirect[0]["resources"].values():
            quantities["cpu"] = redirect_cpu(wanted, spec, limits)
    if redirect and wanted.outbound_ports and not any(map(_may_change_firewall, _all(spec))):
        agent["env"].append({"name": pod_environment.CHECK_SERVERS_VARIABLE, "value": "true"})
    redirects_inbound = redirect and (wanted.inbound_port or wanted.mtls != "disabled")
    probes = declared_probes(_all(spec)) if redirects_inbound else ()
    if probes or wanted.metrics:
        hosts = tuple("::" if family == "ipv6" else "0.0.0.0" for family in config.ip_families)
        agent["command"] += ["--probes", ProbeConfig(hosts, constants.PROBE_PORT, wanted.inbound_port, probes, wanted.metrics).argument()]
    before = list(spec.get("initContainers") or ())
    if native:
        # First, so that other init containers can use the agent too.
        spec["initContainers"] = [*redirect, agent, *before]
    else:
        if before or redirect:
            # Redirect last, because no agent runs during the init containers.
            spec["initContainers"] = [*before, *redirect]
        spec["containers"] = [agent, *spec["containers"]]
        if spec.get("restartPolicy") in ("Never", "OnFailure"):
            warnings = _end_with_others(spec, agent)
    spec["volumes"] = [*(spec.get("volumes") or ()), *containers.volumes(wanted, config.defaults.secret)]
    _adjust_pod_resources(spec, agent, 1)
    return warnings


def _may_change_firewall(container: dict[str, Any]) -> bool:
    context = container.get("securityContext") or {}
    added = {name.upper().removeprefix("CAP_") for name in (context.get("capabilities") or {}).get("add") or ()}
    return bool(context.get("privileged") or added & {"NET_ADMIN", "ALL"})


def _end_with_others(spec: dict[str, Any], agent: dict[str, Any]) -> list[str]:
    """Make the agent exit after the other containers, so that a Job can complete.

    This needs a shared process namespace. A failed container may be absent for the kubelet's maximum restart backoff.
    """
    if spec.get("hostPID") or spec.get("shareProcessNamespace") is False:  # it would see only itself, or the whole node
        close = f"POST http://127.0.0.1:{constants.ADMIN_PORT}/drain (pilotfish.io/admin: pod)"
        return [f"pilotfish: the agent cannot see the Job's containers end: let the last one {close}"]
    spec["shareProcessNamespace"] = True
    alone_s = 3 if spec["restartPolicy"] == "Never" else RESTART_PAUSE_S
    agent["command"] += ["--until-alone", f"{alone_s}s"]
    return []


def _adjust_pod_resources(spec: dict[str, Any], agent: dict[str, Any], sign: int) -> None:
    """Add (`sign` 1) or subtract (-1) the agent's resources in pod-level resources, which must cover all containers."""
    pod_resources = spec.get("resources") or {}
    for kind in ("requests", "limits"):
        known = dict(pod_resources.get(kind) or {})
        for name, text in agent.get("resources", {}).get(kind, {}).items():
            current, own = amount(known.get(name)), amount(text)
            if current is not None and own is not None:
                known[name] = written(max(current + sign * own, Decimal(0)))
                spec["resources"] = pod_resources = {**pod_resources, kind: known}
