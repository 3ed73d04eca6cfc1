"""Takes each request about a scene to the scene's cell, whose consensus group orders its turns.

Any agent serves scenes, so each first offers the request to the owner of the scene's name. If the scene is at home, the agent serves it
as without cells. Otherwise an owner in the scene's cell does.
"""

import asyncio
import secrets
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from msgspec import Struct, json
from msgspec.msgpack import Decoder

from agent.documents.api.requests import path_name, sender_of, wait_time
from agent.documents.interface.owners import Forwarder, Operation
from agent.documents.interface.subjects import Start
from agent.documents.replication.core.partitions import partition_of
from agent.roleplay.scenes.api import API
from agent.runtime.api import wire
from agent.runtime.api.call import Call, RelayWriter
from agent.runtime.api.errors import NO, ApiError
from agent.runtime.api.plan import CallPlan, Route
from agent.runtime.api.server import ApiServer
from agent.runtime.api.tasks import RequestTasks
from agent.runtime.log import Logger


class SceneRequest(Struct, frozen=True, array_like=True):
    route: str
    """Its label."""
    name: str
    parameters: dict[str, bytes]
    idempotency_key: str
    body: bytes
    timeout_s: float
    wait_s: float


SCENE: Final = Operation("cells.scene", SceneRequest, bytes)
"""Returns the HTTP response, or nothing if the scene is at home."""
_decode_request = Decoder(SceneRequest).decode


def parse_response(response: bytes) -> tuple[int, bytes]:
    """Return the status and the body of a success. Raises ApiError."""
    head, _, body = response.partition(b"\r\n\r\n")
    status = int(head.split()[1])
    if status >= 400:
        fields = json.decode(body)
        raise ApiError(status, fields.pop("error"), **fields)
    return status, body


class SceneRoutes:
    """Stands in front of an agent's routes for scenes."""

    def __init__(self, server: ApiServer, forwarder: Forwarder, log: Logger) -> None:
        self._server = server
        self._forwarder = forwarder
        self._tasks = RequestTasks(log)
        self._routes = {route.label: route for route in map(server.router.route_of, API.endpoints) if route is not None}
        self._handlers: dict[Route, Callable[[Call], None]] = {}
        for default in self._routes.values():
            for route in default.scopes.values():
                assert route.handler is not None
                self._handlers[route] = partial(route.handler, route.owner)
                route.handler = self._start

    def _start(self, owner: Any, call: Call) -> None:
        is_read = call.plan.method in ("GET", "HEAD")
        self._tasks.start(call, partial(self._answer, call), is_read=is_read, ends_with_client=is_read)

    async def _answer(self, call: Call) -> None:
        plan = call.plan
        if plan.sender.head.get(b"if-match") or (plan.method != "GET" and plan.sender.conditional):
            self._handlers[plan.route](call)  # it refuses the headers, which would not reach another cell
            return
        key = plan.sender.idempotency or secrets.token_urlsafe(12)
        parameters = plan.parameters | Start.of(plan).parameters()
        request = SceneRequest(plan.route.label, path_name(call), parameters, key, call.body, plan.timeout_s, wait_time(call))
        deadline = asyncio.get_running_loop().time() + request.timeout_s + request.wait_s
        try:
            response = await self._forwarder.call(partition_of(request.name), SCENE, request, deadline)
        except ApiError as error:
            if error.code != "not_implemented":
                raise
            response = b""  # the owner does not have `cells` yet, so there is only this cell
        if not response:
            self._handlers[plan.route](call)
            return
        status, body = parse_response(response)
        call.reply(status, wire.JSON, body)

    async def serve(self, payload: bytes, wait_s: float) -> bytes:
        """Run another cell's request here."""
        request = _decode_request(payload)
        route = self._routes.get(request.route)
        if route is None:
            raise ApiError(404, "not_found", "the owners of the scene's cell need `consensus` to serve it to other cells", NO)
        if "scope" in request.parameters:
            route = route.of_scope(request.parameters["scope"].decode("latin-1"))
        if "wait" in request.parameters:
            request.parameters["wait"] = b"%.3fs" % wait_s
        sender = sender_of(request.idempotency_key)
        plan = CallPlan(sender, route.endpoint.method, route, request.name.encode(), request.parameters, request.timeout_s)
        answered = asyncio.Event()
        call = Call(RelayWriter(self._server.stats, None, None, answered.set), plan, request.body, keep=True)
        self._handlers[route](call)
        try:
            await answered.wait()  # the handler's task has a deadline
        finally:
            if call.on_gone is not None:
                call.on_gone()
        assert call.output is not None
        return call.output
