"""What mTLS adds to a pod: interception of every port, a ServiceAccount token and the agent's `identity` section."""

import json
from collections.abc import Mapping
from typing import Any, Final

import yaml
from msgspec.structs import replace

from agent.injector import constants
from agent.injector.annotations import BadPod
from agent.injector.config import InjectorConfig, SidecarConfig

FLEET_PORTS: Final = "7946-7949"
"""The defaults for gossip, consensus and the peer cache, which have their own encryption."""


def intercept_everything(wanted: SidecarConfig, annotations: Mapping[str, str], agent_config: str, bound: frozenset[int]) -> SidecarConfig:
    """The settings that mTLS implies. `bound`: the ports that `agent_config` names."""
    own = [] if wanted.config else [str(port) for port in sorted(bound) if port]
    if wanted.config or "cluster" in (yaml.safe_load(agent_config) or {}):
        own.append(FLEET_PORTS)
    outbound = wanted.outbound_ports if constants.PREFIX + "outbound-ports" in annotations else ("1-65535",)
    excluded = tuple(dict.fromkeys((*wanted.exclude_inbound_ports, *own)))
    return replace(wanted, mode="transparent", outbound_ports=outbound, exclude_inbound_ports=excluded)


def add_identity(spec: dict[str, Any], agent: dict[str, Any], config: InjectorConfig, wanted: SidecarConfig) -> None:
    """Only the agent's container mounts the token. Raises BadPod."""
    issuer = config.issuer
    if issuer is None or not issuer.trust_bundle:
        raise BadPod("mTLS needs the issuer: set the chart's mtls.mode and let the injector roll out; --patch needs issuer.trust_bundle")
    identity: dict[str, object] = {
        "mode": wanted.mtls,
        "trust_domain": issuer.trust_domain,
        "all_ports": True,
        "issuer": {
            "url": issuer.url,
            "trust_bundle": issuer.trust_bundle,
            "token_file": f"{constants.TOKEN_FOLDER}/token",
            "directory": f"{constants.DATA_FOLDER}/identity",
        },
    }
    if wanted.allow_callers:
        identity["authorization"] = {"rules": [{"callers": wanted.allow_callers}]}
    agent["env"].append({"name": "PILOTFISH_IDENTITY", "value": json.dumps(identity)})
    agent["volumeMounts"].append({"name": constants.TOKEN_VOLUME, "mountPath": constants.TOKEN_FOLDER, "readOnly": True})
    token = {"audience": constants.TOKEN_AUDIENCE, "expirationSeconds": 3600, "path": "token"}
    spec["volumes"].append({"name": constants.TOKEN_VOLUME, "projected": {"sources": [{"serviceAccountToken": token}]}})
