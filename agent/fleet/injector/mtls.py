"""What mTLS adds to a pod: interception of every port, a ServiceAccount token and the agent's `identity` section."""

import json
import re
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec
import yaml
from msgspec.structs import replace

from agent.core.identity.config import PodCallers
from agent.core.pod_environment import CALLERS_VARIABLE
from agent.fleet.injector import constants
from agent.fleet.injector.annotations import BadPod
from agent.fleet.injector.config import METRICS_TARGET, InjectorConfig, SidecarConfig
from agent.fleet.kubernetes.declared_probes import METRICS_PATH
from agent.fleet.ports import as_ranges, in_ranges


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
