"""Registers the `completions` feature."""

from agent.framework.spec import FeatureSpec

SPEC = FeatureSpec(
    name="completions",
    enabled=lambda settings: settings.completions is not None,
    requires=("api",),
    factory="agent.features.completions.feature:CompletionsFeature",
    validate="agent.features.completions.validation:validate",
    sections=("completions",),
)
