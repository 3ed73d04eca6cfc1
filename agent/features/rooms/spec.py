"""Registers the `rooms` feature."""

from agent.framework.spec import FeatureSpec

SPEC = FeatureSpec(
    name="rooms",
    enabled=lambda settings: settings.documents is not None or settings.rooms is not None,  # validation rejects `rooms` alone
    requires=("api",),
    factory="agent.features.rooms.feature:RoomsFeature",
    validate="agent.features.rooms.validation:validate",
    sections=("rooms",),
    secrets=("rooms.browser.secrets.*",),
    metrics="agent.features.rooms.metrics:METRICS",
)
