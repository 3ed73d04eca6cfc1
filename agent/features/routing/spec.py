"""Registers the `routing` feature."""

from typing import TYPE_CHECKING

from agent.framework.spec import AdminRoutes, FeatureSpec

if TYPE_CHECKING:
    from agent.framework.config import Settings


def _enabled(settings: Settings) -> bool:
    """The admin route works regardless. Discovery can add a model API at any time."""
    services = (*settings.services.values(), settings.application)
    return settings.control is not None or bool(settings.discovery.server) or any(one and one.model_api is not None for one in services)


SPEC = FeatureSpec(
    name="routing",
    enabled=_enabled,
    factory="agent.features.routing.feature:RoutingFeature",
    validate="agent.features.routing.spec:validate",
    admin=AdminRoutes("/route", "agent.features.routing.admin:RoutingApi"),
    metrics="agent.features.routing.metrics:METRICS",
    coordinator_parts=("agent.features.routing.coordinator:BalancingPart",),
)


def validate(settings: Settings) -> list[tuple[str, str]]:
    """Shared rate limits count tokens, in Redis."""
    has_redis = settings.tiers.l2 is not None or settings.tiers.l3 is not None
    services = {f"services.{name}": service for name, service in settings.services.items()}
    if settings.application is not None:
        services["application"] = settings.application
    limits = {path: service.rate_limits for path, service in services.items()}
    for path, service in services.items():
        limits |= {f"{path}.routes[{index}]": route.rate_limits for index, route in enumerate(service.routes)}
    return [
        (f"{path}.rate_limits[{index}].shared", f"found {limit.shared!r}, which needs `tokens`, and Redis under `tiers`")
        for path, owned in limits.items()
        for index, limit in enumerate(owned)
        if limit.shared and not (limit.tokens and has_redis)
    ]
