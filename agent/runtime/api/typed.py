"""Routes with asynchronous handlers, whose request and response types also produce their OpenAPI description."""

import asyncio
import re
import traceback
from collections.abc import Awaitable, Callable, Iterable, Mapping
from types import MappingProxyType
from typing import Any, Final, NamedTuple

import msgspec
from msgspec import Struct

from agent.core.schema import operation
from agent.runtime.api.call import Call
from agent.runtime.api.errors import NO, UNKNOWN, ApiError, bad
from agent.runtime.api.plan import TIMEOUT_S_MAX
from agent.runtime.api.router import Router
from agent.runtime.log import Logger

GRACE_S: Final = 0.5
"""Lets a handler report which step ran out of time."""
_ERROR_STATUSES: Final = (400, 403, 404, 409, 410, 413, 422, 429, 503, 504, 507)
_SURROGATES: Final = re.compile(rb"\\(?:\\|ud[89ab][0-9a-f]{2}\\ud[c-f][0-9a-f]{2}|(ud[89a-f][0-9a-f]{2}))", re.IGNORECASE)
_COMMON_PARAMETERS: Final = frozenset({"timeout", "scope"})


def well_formed(json: bytes) -> bytes:
    """Replace lone surrogates, which JavaScript and Python strings can hold, with U+FFFD, as encoding them in UTF-8 would."""
    return _SURROGATES.sub(lambda match: rb"\ufffd" if match[1] else match[0], json)


class TypedRoute(NamedTuple):
    operation_id: str
    method: str
    path: str
    """Below /v1/, such as `scenes/{name}/events`."""
    summary: str
    handler: Callable[..., Awaitable[Struct]]
    """Receives the routes' owner, the call and, if there is a `body` type, the decoded body."""
    response: type[Struct]
    body: type[Struct] | None = None
    parameters: Mapping[str, str] = MappingProxyType({})
    """Descriptions of the query parameters. Others are refused."""
    required: tuple[str, ...] = ()
    """The parameters that the handler requires."""


class TypedRoutes:
    """A read is cancelled when its client disconnects. A write runs to its end, so that it is not left half done."""

    def __init__(self, router: Router, routes: Iterable[TypedRoute], owner: object, log: Logger, scope: str = "") -> None:
        self._owner = owner
        self._log = log
        self._tasks: set[asyncio.Task[None]] = set()
        for route in routes:
            resource, _, shape = route.path.partition("/")
            router.add(route.method, resource, shape, self._start, route, scope=scope)

    def stop(self) -> None:
        for task in self._tasks:
            task.cancel()

    def _start(self, route: TypedRoute, call: Call) -> None:
        plan = call.plan
        if unknown := plan.parameters.keys() - route.parameters.keys() - _COMMON_PARAMETERS:
            raise bad("parameters", ", ".join(sorted(unknown)), f"only {', '.join([*route.parameters, 'timeout'])}")
        if plan.sender.head.get(b"if-match") or (route.method != "GET" and plan.sender.conditional):
            raise ApiError(400, "bad_request", f"{plan.route.label} takes no conditional headers", NO)
        call.body = well_formed(call.body)
        arguments = (call.read_body(msgspec.json.Decoder(route.body)),) if route.body else ()
        limit_s = plan.timeout_s + plan.seconds("wait", 0.0, TIMEOUT_S_MAX) + GRACE_S
        task = asyncio.create_task(self._respond(route, call, arguments, limit_s))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

        def cancel() -> None:
            task.cancel()

        if route.method == "GET":
            call.on_gone = cancel

    async def _respond(self, route: TypedRoute, call: Call, arguments: tuple[object, ...], limit_s: float) -> None:
        applied = NO if route.method == "GET" else UNKNOWN
        try:
            async with asyncio.timeout(limit_s):
                call.answer(await route.handler(self._owner, call, *arguments))
        except ApiError as error:
            if applied == NO:
                error.applied = NO
            call.fail(error)
        except TimeoutError:
            call.fail(ApiError(504, "timeout", "the request did not complete in time", applied))
        except Exception:
            self._log.error("api_request_failed", route=call.plan.route.label, text=traceback.format_exc())
            call.fail(ApiError(500, "internal", "the request failed; see the agent's log", applied))


def describe(routes: Iterable[TypedRoute], name: str, common: Mapping[str, str] = MappingProxyType({})) -> dict[str, Any]:
    """A part of the OpenAPI document. `name` describes the path parameter, and `common` the query parameters of every route."""
    paths: dict[str, dict[str, Any]] = {}
    types: list[type[Struct]] = []
    for route in routes:
        answers = {200: route.response.__name__, **dict.fromkeys(_ERROR_STATUSES, "ErrorResponse")}
        body, path = route.body.__name__ if route.body else "", {"name": name} if "{name}" in route.path else None
        described = operation(route.summary, answers, {**route.parameters, **common}, body, path, route.required)
        paths.setdefault(f"/v1/{route.path}", {})[route.method.lower()] = {**described, "operationId": route.operation_id}
        types += filter(None, (route.response, route.body))
    _, schemas = msgspec.json.schema_components([*types, ErrorResponse], ref_template="#/components/schemas/{name}")
    return {"paths": paths, "components": {"schemas": schemas}}


class ErrorResponse(Struct):
    """Some errors have further fields. With `applied: no`, the request had no effect."""

    error: str
    detail: str
    applied: str = ""
