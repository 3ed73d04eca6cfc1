"""Registers the `discovery` feature."""

from agent.framework.spec import FeatureSpec

SPEC = FeatureSpec(
    name="discovery",
    enabled=lambda settings: bool(settings.discovery.server),
    factory="agent.features.discovery.feature:DiscoveryFeature",
    validate="agent.features.discovery.validation:validate",
    sections=("discovery",),
    metrics="agent.features.discovery.metrics:METRICS",
)
