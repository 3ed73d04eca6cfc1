"""Registers the `access` feature."""

from agent.framework.spec import FeatureSpec, ServiceKey, StopPhase

SYSTEM_TOKEN: ServiceKey[str] = ServiceKey("system token")
"""A random token that admits this process to the system's keys through its own API. Published in `setup`."""

SPEC = FeatureSpec(
    name="access",
    enabled=lambda settings: settings.access is not None or settings.consensus is not None,  # system keys are always guarded
    factory="agent.features.access.feature:AccessFeature",
    stop_phase=StopPhase.LISTENERS,
    validate="agent.features.access.validation:validate",
    sections=("access",),
    reloadable=("access.tokens", "access.grants", "access.anonymous"),
    secrets=("access.tokens.*.sha256",),
    metrics="agent.features.access.metrics:METRICS",
)
