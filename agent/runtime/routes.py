"""Declares the routes of the admin API and the coordinator's API.

A `Route` decorates the method that handles it. The server's router, its access control and its OpenAPI document (`route_docs.py`) all
derive from that declaration:

    @Route("GET", "/v1/agents/{id}", "viewer", "One agent", Agent, errors=(404,), parameters={"id": "the agent's"})
    async def one(self, request: web.Request) -> web.Response: ...
"""

from collections.abc import Iterator, Mapping
from dataclasses import KW_ONLY, dataclass, field
from typing import Final, Literal, get_args

from aiohttp.typedefs import Handler

from agent.core.access import Role
from agent.core.schema import Named

OPENAPI: Final = Named("OpenApi", {"type": "object", "required": ["openapi", "info", "paths"]})


@dataclass(frozen=True, slots=True)
class Route:
    """One method and path. A handler may have several."""

    method: Literal["GET", "POST", "PUT", "DELETE"]
    path: str
    """In aiohttp's syntax, such as `/v1/shards/{set}`."""
    role: Role
    """The minimum role: admin includes operator, operator includes viewer, and agent is separate."""
    summary: str
    response: type | Named | str
    """JSON, or the comma-separated media types of other content."""
    _: KW_ONLY
    statuses: tuple[int, ...] = (200,)
    """The statuses that come with `response`."""
    errors: tuple[int, ...] = ()
    """The statuses that come with the server's error body."""
    parameters: Mapping[str, str] = field(default_factory=dict)
    """Descriptions by name. A parameter that is not in the path is in the query."""
    required: tuple[str, ...] = ()
    """The query parameters without which the handler refuses a request."""
    body: type | Named | None = None
    anywhere: bool = False
    """On a coordinator, every replica serves the route. Otherwise followers forward it to the leader."""
    admits_local_callers: bool = False
    """On the admin API, a direct loopback caller needs no role."""

    def __post_init__(self) -> None:
        roles = get_args(Role)
        if self.role not in roles:
            raise ValueError(f"{self.method} {self.path}: found role {self.role!r}, expected one of {', '.join(roles)}")

    def __call__[Method](self, handler: Method) -> Method:
        vars(handler)["declared_routes"] = (self, *declared_on(handler))
        return handler


def declared_on(handler: object) -> tuple[Route, ...]:
    """The routes that decorate a method."""
    return getattr(handler, "declared_routes", ())


def routes_of(api: type) -> Iterator[tuple[Route, str]]:
    """A class's routes in source order, each with the name of its handler."""
    for base in reversed(api.__mro__):
        for name, member in vars(base).items():
            for route in declared_on(member):
                yield route, name


def handlers_of(api: object) -> list[tuple[Route, Handler]]:
    """An object's routes, each with its bound handler."""
    return [(route, getattr(api, name)) for route, name in routes_of(type(api))]
