"""Serves routes with asynchronous handlers, which receive a decoded body and return their response."""

import re
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import msgspec
from msgspec import Struct

from agent.runtime.api.call import Call
from agent.runtime.api.declaration import Api, Endpoint
from agent.runtime.api.errors import NO, ApiError, bad
from agent.runtime.api.server import ApiServer
from agent.runtime.api.tasks import RequestTasks
from agent.runtime.api.user_request import TOKEN_PARAMETER
from agent.runtime.log import Logger

_ERROR_STATUSES: Final = (400, 403, 404, 409, 410, 413, 422, 429, 503, 504, 507)
_SURROGATES: Final = re.compile(rb"\\(?:\\|ud[89ab][0-9a-f]{2}\\ud[c-f][0-9a-f]{2}|(ud[89a-f][0-9a-f]{2}))", re.IGNORECASE)
_COMMON_PARAMETERS: Final = frozenset({"timeout", "scope", TOKEN_PARAMETER})


def well_formed(json: bytes) -> bytes:
    """Replace lone surrogates, which JavaScript and Python strings can hold, with U+FFFD, as encoding them in UTF-8 would."""
    return _SURROGATES.sub(lambda match: rb"\ufffd" if match[1] else match[0], json)


TypedEndpoint = Endpoint[Callable[..., Awaitable[Struct | None]]]
"""Its handler receives the routes' owner, the call and, if there is a `body` type, the decoded body. It returns None after parking
a live watch.
"""


class ErrorResponse(Struct):
    """Some errors have further fields. With `applied: no`, the request had no effect."""

    error: str
    detail: str
    applied: str = ""


def typed_api(*endpoints: TypedEndpoint, name: str = "") -> Api[TypedEndpoint]:
    """The routes for `TypedRoutes`. `name` describes their path parameter."""
    return Api(endpoints=endpoints, error=ErrorResponse, errors=_ERROR_STATUSES, path_parameters={"name": name})


def _refuse_unknown_parameters(endpoint: TypedEndpoint, call: Call) -> None:
    unknown = call.plan.parameters.keys() - endpoint.query_names - _COMMON_PARAMETERS
    if unknown:
        own = [parameter.name for parameter in endpoint.query if parameter.name not in _COMMON_PARAMETERS]
        raise bad("parameters", ", ".join(sorted(unknown)), "only " + ", ".join([*own, "timeout"]))


class TypedRoutes:
    """Decodes each request for its handler, and refuses undeclared query parameters.

    A read is cancelled when its client disconnects. A write runs to its end, so that it is not left half done.
    """

    def __init__(self, server: ApiServer, api: Api[TypedEndpoint], owner: object, log: Logger, scope: str = "") -> None:
        self._owner = owner
        self._tasks = RequestTasks(log)
        server.mount_through(api, self._start, scope)

    def stop(self) -> None:
        self._tasks.stop()

    def _start(self, endpoint: TypedEndpoint, call: Call) -> None:
        plan = call.plan
        _refuse_unknown_parameters(endpoint, call)
        if plan.sender.head.get(b"if-match") or (endpoint.method != "GET" and plan.sender.conditional):
            raise ApiError(400, "bad_request", f"{plan.route.label} takes no conditional headers", NO)
        call.body = well_formed(call.body)
        arguments: tuple[object, ...] = ()
        if endpoint.body is not None:
            arguments = (call.read_body(msgspec.json.Decoder(endpoint.body)),)
        is_read = endpoint.method == "GET"
        self._tasks.start(call, partial(self._answer, endpoint, call, arguments), is_read=is_read, ends_with_client=is_read)

    async def _answer(self, endpoint: TypedEndpoint, call: Call, arguments: tuple[object, ...]) -> None:
        try:
            response = await endpoint.handler(self._owner, call, *arguments)
        except ApiError as error:
            if endpoint.method == "GET":
                error.applied = NO
            raise
        if response is not None:
            call.answer(response)
