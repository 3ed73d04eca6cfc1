"""The OpenAPI description of `POST /route`."""

from typing import Final

from agent.core.schema import (
    operation,
    request_schema,
    response_schema,
)
from agent.proxy.routing.decision import RouteDecision, RouteRequest

_RESPONSES: Final = {200: "RouteDecision", 400: "Error", 403: "Error", 404: "Error", 503: "Error"}
PATHS: Final = {"/route": {"post": operation("Ask a service's balancer for an endpoint", _RESPONSES, body="RouteRequest")}}
COMPONENTS: Final = {"RouteRequest": request_schema(RouteRequest), "RouteDecision": response_schema(RouteDecision)}
