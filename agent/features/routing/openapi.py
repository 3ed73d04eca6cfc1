"""The OpenAPI description of `POST /route`."""

from typing import Final

from agent.core.schema import NUMBER, TEXT, Schema, array, fields, mapping, operation, or_null

_RESPONSES: Final = {200: "RouteDecision", 400: "Error", 403: "Error", 404: "Error", 503: "Error"}
PATHS: Final = {"/route": {"post": operation("Ask a service's balancer for an endpoint", _RESPONSES, body="RouteRequest")}}
COMPONENTS: Final[dict[str, Schema]] = {
    "RouteRequest": fields(
        service_=TEXT, request_type_=TEXT, user_id_=TEXT, region_=TEXT, complexity_=or_null(NUMBER), resources_=mapping(NUMBER)
    ),
    "RouteDecision": fields(
        service=TEXT,
        endpoint=TEXT,
        region=TEXT,
        zone=TEXT,
        policy=TEXT,
        confidence=NUMBER,
        predicted_latency_ms=or_null(NUMBER),
        predicted_completion_ms=or_null(NUMBER),
        unused=array(TEXT),
    ),
}
