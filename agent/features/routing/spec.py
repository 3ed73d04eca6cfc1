"""Registers the `routing` feature."""

from typing import TYPE_CHECKING

from agent.framework.spec import FeatureSpec

if TYPE_CHECKING:
    from agent.framework.config import Settings


def _enabled(settings: "Settings") -> bool:
    """The admin route works regardless. Discovery can add a model API at any time."""
    services = (*settings.services.values(), settings.application)
    return settings.control is not None or bool(settings.discovery.server) or any(one and one.model_api is not None for one in services)


SPEC = FeatureSpec(
    name="routing",
    enabled=_enabled,
    factory="agent.features.routing.feature:RoutingFeature",
    admin="agent.features.routing.admin:RoutingApi",
    routes={"POST /route": "route"},
    openapi="agent.features.routing.openapi",
    metrics="agent.features.routing.metrics:METRICS",
    coordinator_parts=("agent.features.routing.coordinator:BalancingPart",),
)
