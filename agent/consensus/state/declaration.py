"""What a route of the state API declares besides the common fields."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass

from agent.runtime.api.call import Call
from agent.runtime.api.declaration import AccessRule, Endpoint
from agent.runtime.api.plan import Route
from agent.runtime.api.router import Handler


@dataclass(frozen=True, eq=False, kw_only=True)
class StateEndpoint(Endpoint[Handler]):
    keys: AccessRule | None = None
    """The keys that a request reads or changes. An agent without access control still refuses the system's keys among them."""
    leases: Callable[[Call], Iterable[int]] | None = None
    """The leases and sessions that a request uses, whose owners access control checks."""
    is_remote_read: bool = False
    """Whether an agent without a replica may forward the request. The handler then gets only a `ReadContext`."""


def is_remote_read(route: Route) -> bool:
    return isinstance(route.endpoint, StateEndpoint) and route.endpoint.is_remote_read
