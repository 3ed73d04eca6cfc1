"""Registers the `objects` feature."""

from typing import TYPE_CHECKING

from agent.framework.spec import FeatureSpec, ServiceKey, StopPhase

if TYPE_CHECKING:
    from agent.objects.service import ObjectService

OBJECTS: "ServiceKey[ObjectService]" = ServiceKey("objects")
"""Published in `start`."""

SPEC = FeatureSpec(
    name="objects",
    enabled=lambda settings: settings.objects is not None,
    requires=("api",),
    factory="agent.features.objects.feature:ObjectsFeature",
    stop_phase=StopPhase.LOCAL_CACHES,
    validate="agent.features.objects.validation:validate",
    sections=("objects",),
    status={"objects": None, "coherence": None},
    openapi="agent.features.objects.openapi",
    metrics="agent.features.objects.metrics:METRICS",
    commands={"objects": ("agent.cli.commands.objects", "use the object cache: status, get, put, delete, purge")},
)
