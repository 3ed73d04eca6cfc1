"""Registers the `control` feature."""

from typing import TYPE_CHECKING

from agent.framework.spec import FeatureSpec, ServiceKey, StopPhase

if TYPE_CHECKING:
    from agent.fleet.control.client import ControlClient
    from agent.framework.config import Settings

CONTROL: ServiceKey[ControlClient] = ServiceKey("control")
"""Published in `setup`. Its `report` adds a section to the agent's reports, and `follow` subscribes to a coordinator document."""

SPEC = FeatureSpec(
    name="control",
    enabled=lambda settings: settings.control is not None,
    factory="agent.features.control.feature:ControlFeature",
    stop_phase=StopPhase.LISTENERS,
    validate="agent.features.control.spec:validate",
    sections=("control",),
    reloadable=("control.interval",),
    env={
        "PILOTFISH_CONTROL_COORDINATORS": ("control", "coordinators"),
        "PILOTFISH_CONTROL_DIRECTORY": ("control", "directory"),
        "PILOTFISH_CONTROL_SERVICE": ("control", "service"),
    },
    secrets=("control.security.keys.*",),
    status={"control": None},
    status_types="agent.fleet.control.status:STATUS",
    metrics="agent.features.control.metrics:METRICS",
)


def validate(settings: Settings) -> list[tuple[str, str]]:
    from agent.fleet.control.config import control_problems
    from agent.proxy.addresses import parse_address

    config = settings.control
    assert config is not None
    found = control_problems(config, settings.cluster is not None)
    for index, text in enumerate(config.coordinators):
        if parse_address(text) is None or text.startswith("unix:"):
            found.append((f"coordinators[{index}]", f"found {text!r}, expected host:port or [v6]:port"))
    return [(f"control.{path}".rstrip("."), message) for path, message in found]
