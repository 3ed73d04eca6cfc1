"""Registers the `cluster` feature."""

from typing import TYPE_CHECKING

from agent.framework.spec import AdminRoutes, FeatureSpec, PeerPort, ServiceKey, StopPhase

if TYPE_CHECKING:
    from agent.cluster.node import ClusterNode
    from agent.proxy.mesh.service import Mesh

CLUSTER: ServiceKey[ClusterNode] = ServiceKey("cluster")
MESH: ServiceKey[Mesh] = ServiceKey("mesh")
"""Both are published in `setup`."""
NO_CLUSTER = (
    "no cluster is configured: set cluster.bind and cluster.seeds (docs/reference/configuration.md) and start the agent again; "
    "one agent alone needs none"
)

SPEC = FeatureSpec(
    name="cluster",
    enabled=lambda settings: settings.cluster is not None or bool(settings.announce),  # validation rejects `announce` alone
    factory="agent.features.cluster.feature:ClusterFeature",
    stop_phase=StopPhase.CONNECTIONS,
    validate="agent.features.cluster.validation:validate",
    sections=("cluster",),
    reloadable=("cluster.keys", "cluster.tags", "cluster.keep_endpoints"),
    env={
        "PILOTFISH_CLUSTER_BIND": ("cluster", "bind"),
        "PILOTFISH_CLUSTER_ADVERTISE": ("cluster", "advertise"),
        "PILOTFISH_CLUSTER_SEEDS": ("cluster", "seeds"),
        "PILOTFISH_CLUSTER_WAN_BIND": ("cluster.wan", "bind"),
    },
    secrets=("cluster.keys.*",),
    admin=AdminRoutes("/cluster", "agent.features.cluster.admin:ClusterApi"),
    status={"clustered": False},
    status_types="agent.features.cluster.bodies:STATUS",
    ports=(
        PeerPort("gossip", 7946, "cluster.bind", ("TCP", "UDP")),
        PeerPort("regions", 7947, "cluster.wan.bind", ("TCP", "UDP")),
        PeerPort("peer-cache", 7949, "cluster.peers.bind"),
    ),
    metrics="agent.features.cluster.metrics:METRICS",
    commands={"cluster": ("agent.cli.commands.cluster", "manage cluster membership: members, health, keys, leave, remove, ping, events")},
)
