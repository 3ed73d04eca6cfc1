"""How a route of the application API is declared.

A service lists its routes as `Endpoint`s in an `Api`, and mounts that on the server. Everything else derives from the declaration:

- `router.py` dispatches requests to the handler.
- `openapi.py` describes the parameters and derives the schemas from the types.
- The guards in `agent.access` enforce `access`. A route without it needs the admin role.
- The gateway in `browser` enforces `browser`. A route without it is closed to user tokens, and so is each query parameter without
  `for_browsers` and each body field without `ForBrowsers`.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, field
from functools import cached_property
from typing import Any, NamedTuple

from agent.core.access import Operation, RequiredGrant
from agent.core.schema import TEXT, Named, Schema
from agent.runtime.api.call import Call
from agent.runtime.api.errors import ApiError
from agent.runtime.api.router import ALL, ONE
from agent.runtime.api.user_request import UserRequest

AccessRule = Callable[[Call], Iterable[RequiredGrant]]
"""Returns the grants that a request needs, and may raise ApiError.

A rule that reads the body is a generator, and first yields a grant without a name: a caller without one is refused before any parsing.
"""
BrowserRule = Callable[[UserRequest], None]
"""Raises ApiError unless the user token covers the request, and attributes the request to the user."""


class Parameter(NamedTuple):
    """A query parameter or a request header."""

    name: str
    description: str
    is_required: bool = False
    """Whether the handler refuses a request without it."""
    is_for_browsers: bool = False


def required(parameter: Parameter) -> Parameter:
    return parameter._replace(is_required=True)


def for_browsers(*parameters: Parameter) -> tuple[Parameter, ...]:
    """Let user tokens send these query parameters. The route's browser rule must confine those that select data."""
    return tuple(parameter._replace(is_for_browsers=True) for parameter in parameters)


class Media(NamedTuple):
    """Content that is not JSON, or not always."""

    types: tuple[str, ...]
    schema: Schema = TEXT
    json: type | None = None
    """The alternative for a client that accepts JSON."""


Content = type | Named | Media


class ShortForm(NamedTuple):
    """The request to a `whole_path` route that names only the container, such as a collection without a document ID.

    It has the route's handler and rules, but OpenAPI must describe it as another operation.
    """

    path: str
    summary: str
    response: Content
    query: Sequence[Parameter] = ()


@dataclass(frozen=True, eq=False)
class Endpoint[HandlerT]:
    """One route. The type of its handler depends on how its `Api` is mounted."""

    method: str
    path: str
    """Below `/v1/`, such as `scenes/{name}/events`."""
    handler: HandlerT
    _: KW_ONLY
    summary: str
    query: Sequence[Parameter] = ()
    body: Content | None = None
    response: Content | None = None

    # -- rules
    access: AccessRule | None = None
    browser: BrowserRule | None = None
    browser_cost: float = 1.0
    """In requests, for a user's rate limit."""
    accepts_api_keys: bool = False
    """Whether a long-lived user token may call it."""
    body_bytes_max: int = 0
    """Raises the listener's limit for this route."""
    is_audited: bool = False
    """Whether allowed requests go to the audit log. Those to a route without `access` always do."""
    format_error: Callable[[ApiError], object] | None = None
    """Makes the body of its error responses, for a route that follows another product's API."""

    # -- routing
    other_bases: tuple[str, ...] = ()
    """Prefixes that a request may have instead of `/v1`. Only for a path without a name."""
    whole_path: bool = False
    """The name is the rest of the path, including slashes."""
    nested_name: bool = False
    """The name may contain slashes, and a last segment that names an action of the resource is that action."""
    endless: bool = False
    """The response is a stream, so the route does not support HEAD."""
    is_live: bool = False
    """A long poll that a live connection may carry."""
    short_form: ShortForm | None = None

    # -- further details for OpenAPI
    operation_id: str = ""
    """By default, it is made of the method and the path."""
    name_description: str = ""
    """Describes `{name}`, instead of `Api.path_parameters`."""
    headers: Sequence[Parameter] = ()
    is_body_optional: bool = False
    status: int = 200
    """The status of `response`."""
    other_responses: Mapping[int, Content | str] = field(default_factory=dict)
    """By status. A string describes a response without content."""
    errors: Sequence[int] = ()
    """Error statuses besides `Api.errors`."""

    @property
    def is_read(self) -> bool:
        """Whether it changes nothing, so that the agent may run it again."""
        return self.method == "GET"

    @property
    def resource(self) -> str:
        """The first segment, or all of a path without parameters."""
        return self.path.partition("/{")[0]

    @property
    def shape(self) -> str:
        """The router's key for the rest of the path, in which all path parameters form one name."""
        segments = self.path.removeprefix(self.resource).split("/")[1:]
        if not segments:
            return ALL
        actions = [segment for segment in segments if not segment.startswith("{")]
        return "/".join([ONE, *actions])

    @cached_property
    def query_names(self) -> frozenset[str]:
        return frozenset(parameter.name for parameter in self.query)


@dataclass(frozen=True, eq=False, kw_only=True)
class Api[EndpointT: Endpoint[Any]]:
    """A service's routes, and what their OpenAPI descriptions share.

    Generated clients take their classes from the schemas, so the last three options must stay as each service released them.
    """

    endpoints: Sequence[EndpointT]
    error: type | Named
    """The body of error responses."""
    errors: Sequence[int] = ()
    """The error statuses of every route."""
    path_parameters: Mapping[str, str] = field(default_factory=dict)
    """Their descriptions, by name."""
    inline_schemas: bool = False
    """Nested types are written out instead of referenced, and no object allows other fields."""
    closed_responses: bool = False
    """Referenced response objects allow no other fields."""
    body_prefix: str = ""
    """Keeps the names of request schemas apart from those of other services."""


def operation_of(call: Call) -> Operation:
    """The kind of access that the request's method implies."""
    return "read" if call.plan.method in ("GET", "HEAD") else "write"


def path_of(call: Call) -> bytes:
    """The name that grants must cover: `container/key`, or the prefix `container/` if the request is about all of it."""
    name = call.plan.name
    return name if b"/" in name else name + b"/"


def needs(*grants: RequiredGrant) -> AccessRule:
    """An access rule that does not depend on the request. Without grants, it admits every caller."""
    return lambda call: grants
