"""Registers the `routing` feature."""

from agent.framework.spec import FeatureSpec

SPEC = FeatureSpec(
    name="routing",
    enabled=lambda settings: False,  # it has only an admin route, which loads on first use
    admin="agent.features.routing.admin:RoutingApi",
    routes={"POST /route": "route"},
    openapi="agent.features.routing.openapi",
)
