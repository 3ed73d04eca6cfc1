"""Registers the `access` feature."""

from collections.abc import Callable
from typing import TYPE_CHECKING

from agent.framework.spec import FeatureSpec, ServiceKey, StopPhase

if TYPE_CHECKING:
    from agent.runtime.api.call import Call

SYSTEM_TOKEN: ServiceKey[str] = ServiceKey("system token")
"""A random token that admits this process to the system's keys through its own API. Published in `setup`."""
USER_AUDIT: "ServiceKey[Callable[[str, Call], None]]" = ServiceKey("user audit")
"""Adds a user's allowed request on the browser listener to the audit trail. Published in `setup`, with `access.audit`."""

SPEC = FeatureSpec(
    name="access",
    enabled=lambda settings: settings.access is not None or settings.consensus is not None,  # system keys are always guarded
    factory="agent.features.access.feature:AccessFeature",
    stop_phase=StopPhase.LISTENERS,
    validate="agent.features.access.validation:validate",
    sections=("access",),
    reloadable=("access.tokens", "access.grants", "access.anonymous"),
    secrets=("access.tokens.*.sha256", "access.audit.url", "access.audit.secret", "access.audit.kafka_options.*"),
    metrics="agent.features.access.metrics:METRICS",
)
