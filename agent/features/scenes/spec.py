"""Registers the `scenes` feature."""

from agent.framework.spec import FeatureSpec

SPEC = FeatureSpec(
    name="scenes",
    # An agent with only `documents` stores the scenes of others.
    enabled=lambda settings: settings.consensus is not None or settings.documents is not None,
    requires=("api",),
    factory="agent.features.scenes.feature:ScenesFeature",
    sections=("scenes",),
)
