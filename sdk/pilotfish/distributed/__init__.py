"""One object for persona state, caching, routing and health, on top of the SDK."""

from pilotfish.distributed.balancer import Request, RequestType, RoutingDecision
from pilotfish.distributed.cache import DataType
from pilotfish.distributed.manager import DistributedSystemsManager

__all__ = ["DataType", "DistributedSystemsManager", "Request", "RequestType", "RoutingDecision"]
