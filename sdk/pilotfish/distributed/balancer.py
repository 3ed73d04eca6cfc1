"""`manager.load_balancer`: asks the agent's balancer for an endpoint."""

import logging
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum, auto

from pilotfish.admin import Admin
from pilotfish.portal import Portal


class RequestType(StrEnum):
    AI_INFERENCE = auto()
    API_CALL = auto()
    DATABASE_QUERY = auto()
    STATIC_CONTENT = auto()
    WEBSOCKET = auto()


@dataclass(frozen=True, slots=True)
class Request:
    request_id: str
    request_type: RequestType | str
    user_id: str = ""
    geographic_origin: str = ""
    estimated_complexity: float | None = None
    """From 0 to 1."""
    required_resources: Mapping[str, float] = field(default_factory=dict)
    service: str = ""
    """Overrides `load_balancing.cluster_id`."""


@dataclass(frozen=True, slots=True)
class RoutingDecision:
    request_id: str
    target_node: str
    """The endpoint's address."""
    confidence: float
    service: str
    region: str
    strategy: str
    predicted_latency_ms: float | None
    unused: tuple[str, ...]
    """The request's fields that the strategy ignored."""
    is_placeholder: bool = False
    """No service is configured, so `target_node` is only the private agent's own socket."""


_log = logging.getLogger("pilotfish.distributed")
_FIELDS = {"region": "geographic_origin", "complexity": "estimated_complexity", "resources": "required_resources"}


class LoadBalancer:
    def __init__(self, portal: Portal, admin: Admin, service: str, placeholder: str = "") -> None:
        self._portal = portal
        self._admin = admin
        self._service = service
        self._placeholder = placeholder
        self._has_warned = False

    async def route_request(self, request: Request) -> RoutingDecision:
        """Choose an endpoint without sending the request. Raises NotFound without a service, and Unavailable without an endpoint."""
        query = {
            "service": request.service or self._service,
            "request_type": str(request.request_type),
            "user_id": request.user_id,
            "region": request.geographic_origin,
            "complexity": request.estimated_complexity,
            "resources": dict(request.required_resources),
        }
        decision = await self._portal.run_async(self._admin.post("/route", query, self._admin.timeout_s))
        is_placeholder = decision["endpoint"] == self._placeholder
        if is_placeholder and not self._has_warned:
            self._has_warned = True
            _log.warning("Pilotfish: route_request returns the private agent's own socket; set load_balancing.endpoints")
        return RoutingDecision(
            request_id=request.request_id,
            target_node=decision["endpoint"],
            confidence=decision["confidence"],
            service=decision["service"],
            region=decision["region"],
            strategy=decision["policy"],
            predicted_latency_ms=decision["predicted_latency_ms"],
            unused=tuple(_FIELDS.get(name, name) for name in decision["unused"]),
            is_placeholder=is_placeholder,
        )
