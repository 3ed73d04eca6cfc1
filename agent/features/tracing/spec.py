"""Registers the `tracing` feature."""

from typing import TYPE_CHECKING

from agent.framework.spec import FeatureSpec, StopPhase

if TYPE_CHECKING:
    from agent.framework.config import Settings


SPEC = FeatureSpec(
    name="tracing",
    enabled=lambda settings: settings.tracing is not None,
    factory="agent.features.tracing.feature:TracingFeature",
    stop_phase=StopPhase.TELEMETRY,
    validate="agent.features.tracing.spec:validate",
    env={
        "PILOTFISH_TRACING_ENDPOINT": ("tracing", "endpoint"),
    },
    complete="agent.features.tracing.environment:apply",
    secrets=("tracing.headers.*",),
    metrics="agent.features.tracing.metrics:METRICS",
)


def validate(settings: Settings) -> list[tuple[str, str]]:
    from agent.proxy.otlp.config import problems as tracing_problems

    config = settings.tracing
    assert config is not None
    found = [(f"tracing.{path}", message) for path, message in tracing_problems(config)]
    if settings.headers.trace_sample:
        found.append(("headers.trace_sample", "is set together with `tracing`, whose `sample` takes precedence"))
    return found
