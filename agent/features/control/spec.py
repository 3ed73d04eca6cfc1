"""Registers the `control` feature."""

from typing import TYPE_CHECKING

from agent.framework.spec import FeatureSpec, ServiceKey, StopPhase

if TYPE_CHECKING:
    from agent.control.client import ControlClient

CONTROL: "ServiceKey[ControlClient]" = ServiceKey("control")
"""Published in `setup`. Its `report` adds a section to the agent's reports, and `follow` subscribes to a coordinator document."""

SPEC = FeatureSpec(
    name="control",
    enabled=lambda settings: settings.control is not None,
    factory="agent.features.control.feature:ControlFeature",
    stop_phase=StopPhase.LISTENERS,
    validate="agent.features.control.validation:validate",
    sections=("control",),
    reloadable=("control.interval",),
    env={
        "PILOTFISH_CONTROL_COORDINATORS": ("control", "coordinators"),
        "PILOTFISH_CONTROL_DIRECTORY": ("control", "directory"),
        "PILOTFISH_CONTROL_SERVICE": ("control", "service"),
    },
    secrets=("control.security.keys.*",),
    status={"control": None},
    openapi="agent.features.control.openapi",
    metrics="agent.features.control.metrics:METRICS",
)
