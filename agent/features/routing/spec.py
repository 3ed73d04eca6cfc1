"""Registers the `routing` feature."""

from agent.framework.spec import FeatureSpec

SPEC = FeatureSpec(
    name="routing",
    enabled=lambda settings: settings.control is not None,  # the admin route works regardless
    factory="agent.features.routing.feature:RoutingFeature",
    admin="agent.features.routing.admin:RoutingApi",
    routes={"POST /route": "route"},
    openapi="agent.features.routing.openapi",
    coordinator_parts=("agent.features.routing.coordinator:BalancingPart",),
)
