"""Registers the `consensus` feature."""

from typing import TYPE_CHECKING

from agent.framework.spec import FeatureSpec, PeerPort, ServiceKey

if TYPE_CHECKING:
    from agent.cluster.consensus.service import Consensus
    from agent.cluster.hierarchy.service import Hierarchy
    from agent.state.api import StateApi

CONSENSUS: "ServiceKey[Consensus]" = ServiceKey("consensus")
STATE: "ServiceKey[StateApi]" = ServiceKey("state")
"""The local group and its replicated state, published in `start`."""
HIERARCHY: "ServiceKey[Hierarchy]" = ServiceKey("hierarchy")
GLOBAL_STATE: "ServiceKey[StateApi]" = ServiceKey("global state")
"""The cross-region group and its state, published in `start` if `consensus.hierarchy` is set."""

SPEC = FeatureSpec(
    name="consensus",
    enabled=lambda settings: settings.consensus is not None,
    requires=("api",),
    factory="agent.features.consensus.feature:ConsensusFeature",
    validate="agent.features.consensus.validation:validate",
    sections=("consensus",),
    complete="agent.core.pod_environment:ephemeral_warnings",
    env={
        "PILOTFISH_CONSENSUS_BIND": ("consensus", "bind"),
        "PILOTFISH_CONSENSUS_ADVERTISE": ("consensus", "advertise"),
        "PILOTFISH_CONSENSUS_DATA": ("consensus", "data"),
        "PILOTFISH_CONSENSUS_HIERARCHY_ADVERTISE": ("consensus.hierarchy", "advertise"),
    },
    admin="agent.features.consensus.admin:ConsensusApi",
    routes={
        "GET /consensus": "status",
        "GET /consensus/members": "members",
        "GET /consensus/mode": "mode",
        "POST /consensus/mode": "set_mode",
        "GET /consensus/limits": "limits",
        "POST /consensus/limits": "limits",
        **{f"POST /consensus/{action}": "change_member" for action in ("add", "remove", "transfer")},
        "POST /consensus/snapshot": "snapshot",
        "GET /consensus/regions": "regions",
        **{f"POST /consensus/regions/{action}": "change_region" for action in ("add", "remove", "transfer", "recover", "join")},
    },
    openapi="agent.features.consensus.openapi",
    ports=(PeerPort("consensus", 7948, "consensus.bind"), PeerPort("global", 7949, "consensus.hierarchy.bind")),
    metrics="agent.features.consensus.metrics:METRICS",
    commands={
        "consensus": ("agent.cli.commands.consensus", "manage the consensus group: status, members, add, remove, transfer, …"),
        "wal": ("agent.cli.commands.wal", "verify or print a replica's write-ahead log"),
    },
)
