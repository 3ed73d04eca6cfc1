"""Authorizes admin API requests. A request needs its route's role, or the admin role if it has no route."""

from collections.abc import Callable

from aiohttp import web
from aiohttp.typedefs import Handler

from agent.access.audit import AuditLog
from agent.access.local_caller import is_local_caller
from agent.access.policy import Policy
from agent.admin.api import RequestError
from agent.admin.router import find_route
from agent.core.access import Operation, RequiredGrant
from agent.fleet.coordinator.access_control import ANONYMOUS, CALLER, Caller
from agent.runtime.api.errors import ApiError
from agent.runtime.routes import Route


async def _need(request: web.Request, route: Route | None) -> RequiredGrant:
    """A grant on the path can stand in for every role but admin."""
    if route is None:
        return RequiredGrant(None)
    if route.admits_local_callers and await is_local_caller(request):
        return RequiredGrant(None, role="anyone")
    if route.role == "admin":
        return RequiredGrant(None)
    operation: Operation = "read" if route.method == "GET" else "write"
    return RequiredGrant("admin", operation, request.path.encode(), role=route.role)


class AdminGuard:
    def __init__(self, policy: Callable[[], Policy], audit: AuditLog) -> None:
        self._policy = policy
        self._audit = audit
        self._reading: dict[int, tuple[web.Request, RequiredGrant]] = {}

    @web.middleware
    async def middleware(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        route = await find_route(request)
        if route is not None and route.role == "anyone":
            return await handler(request)
        need = await _need(request, route)
        try:
            caller = request[CALLER] = self._check(request, need)
        except ApiError as error:
            headers = {"WWW-Authenticate": "Bearer"} if error.status == 401 else None
            return web.json_response({"error": error.detail}, status=error.status, headers=headers)
        if request.method in ("GET", "HEAD"):
            self._reading[id(request)] = request, need
        status = None
        try:
            response = await handler(request)
            status = response.status
            return response
        except (RequestError, web.HTTPException) as error:
            status = error.status
            raise
        finally:
            self._reading.pop(id(request), None)
            if need.role not in ("viewer", "agent"):  # their requests are routine
                self._audit.allowed(caller, request.remote or "", _action(request), status)

    def close_revoked_streams(self) -> None:
        for request, need in self._reading.values():
            if request.transport is not None:
                try:
                    self._check(request, need)
                except ApiError:
                    request.transport.abort()

    def _check(self, request: web.Request, need: RequiredGrant) -> Caller:
        caller = ANONYMOUS
        try:
            caller = self._policy().identify(request.headers.get("Authorization"), request.transport)
            self._policy().require(caller, need)
        except ApiError as error:
            self._audit.denied(caller, request.remote or "", _action(request), error)
            raise
        return caller


def _action(request: web.Request) -> str:
    return f"{request.method} {request.path[:200]}"
