"""Registers the `objects` feature."""

from typing import TYPE_CHECKING

from agent.framework.spec import FeatureSpec, ServiceKey, StopPhase

if TYPE_CHECKING:
    from agent.cache.objects.service import ObjectService
    from agent.framework.config import Settings

OBJECTS: ServiceKey[ObjectService] = ServiceKey("objects")
"""Published in `start`."""

SPEC = FeatureSpec(
    name="objects",
    enabled=lambda settings: settings.objects is not None,
    requires=("api",),
    factory="agent.features.objects.feature:ObjectsFeature",
    stop_phase=StopPhase.LOCAL_CACHES,
    validate="agent.features.objects.spec:validate",
    sections=("objects",),
    status={"objects": None, "coherence": None},
    status_types="agent.features.objects.status:STATUS",
    metrics="agent.features.objects.metrics:METRICS",
    commands={"objects": ("agent.cli.commands.objects", "use the object cache: status, get, put, delete, purge")},
)


def validate(settings: Settings) -> list[tuple[str, str]]:
    from agent.cache.objects.core.validate import problems as object_problems

    config = settings.objects
    assert config is not None
    found = [(f"objects.{path}", message) for path, message in object_problems(config)]
    if config.value_bytes_max > settings.api.body_bytes_max:
        text = (
            f"found {config.value_bytes_max}, expected at most api.body_bytes_max, {settings.api.body_bytes_max}, which limits the "
            "request that carries the value"
        )
        found.append(("objects.value_bytes_max", text))
    if settings.consensus is None:
        for path, space in (("default", config.default), *((f"namespaces.{name}", space) for name, space in config.namespaces.items())):
            if space.coherence == "linearizable":
                found.append((f"objects.{path}.coherence", "found linearizable, which needs `consensus`"))
    return found
