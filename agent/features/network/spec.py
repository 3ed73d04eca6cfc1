"""Registers the `network` feature."""

from agent.framework.spec import FeatureSpec, StopPhase

SPEC = FeatureSpec(
    name="network",
    enabled=lambda settings: settings.network is not None,
    factory="agent.features.network.feature:NetworkFeature",
    stop_phase=StopPhase.CONNECTIONS,
    validate="agent.features.network.validation:validate",
    sections=("network",),
    secrets=("network.keys.*",),
    metrics="agent.features.network.metrics:METRICS",
)
