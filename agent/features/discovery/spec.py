"""Registers the `discovery` feature."""

from agent.framework.spec import FeatureSpec, StopPhase

SPEC = FeatureSpec(
    name="discovery",
    enabled=lambda settings: bool(settings.discovery.server),
    factory="agent.features.discovery.feature:DiscoveryFeature",
    stop_phase=StopPhase.TELEMETRY,  # other features connect through it until they stop
    validate="agent.features.discovery.validation:validate",
    sections=("discovery",),
    metrics="agent.features.discovery.metrics:METRICS",
)
