"""Registers the `tracing` feature."""

from agent.framework.spec import FeatureSpec, StopPhase

SPEC = FeatureSpec(
    name="tracing",
    enabled=lambda settings: settings.tracing is not None,
    factory="agent.features.tracing.feature:TracingFeature",
    stop_phase=StopPhase.TELEMETRY,
    validate="agent.features.tracing.validation:validate",
    env={
        "PILOTFISH_TRACING_ENDPOINT": ("tracing", "endpoint"),
    },
    complete="agent.features.tracing.environment:apply",
    secrets=("tracing.headers.*",),
    metrics="agent.features.tracing.metrics:METRICS",
)
