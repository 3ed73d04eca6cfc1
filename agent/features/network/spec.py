"""Registers the `network` feature."""

from agent.framework.spec import FeatureSpec, PeerPort, StopPhase

SPEC = FeatureSpec(
    name="network",
    enabled=lambda settings: settings.network is not None,
    factory="agent.features.network.feature:NetworkFeature",
    stop_phase=StopPhase.CONNECTIONS,
    validate="agent.features.network.validation:validate",
    sections=("network",),
    reloadable=tuple(f"network.{field}" for field in ("keys", "gateways", "exports", "tunnels", "classes", "redirects", "unready_timeout")),
    status={"network": None},
    status_types="agent.cluster.network.status:STATUS",
    coordinator_parts=("agent.features.network.console:NetworkPart",),
    commands={"network": ("agent.cli.commands.network", "show a regional gateway's paths, links and traffic classes")},
    secrets=("network.keys.*",),
    ports=(PeerPort("link", 7960, "network.bind", in_sidecars=False),),
    metrics="agent.features.network.metrics:METRICS",
)
