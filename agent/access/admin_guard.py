"""Authorizes admin API requests. A route that is not listed here needs the admin role."""

from collections.abc import Callable
from typing import Final

from aiohttp import web
from aiohttp.typedefs import Handler

from agent.access.audit import AuditLog
from agent.access.local_caller import is_local_caller
from agent.access.policy import Policy
from agent.admin.api import RequestError
from agent.core.access import RequiredGrant
from agent.fleet.coordinator.access_control import ANONYMOUS, CALLER, Caller
from agent.runtime.api.errors import ApiError

PUBLIC: Final = {"/healthz", "/readyz", "/readyz/outbound", "/", "/ui/{name}"}
VIEWS: Final = {
    *("/metrics", "/config", "/clusters", "/cache", "/routes", "/status", "/plugins", "/debug/loop", "/openapi.json"),
    *("/why", "/why/recent"),
    *("/cluster", "/cluster/members", "/cluster/wan", "/cluster/holders", "/cluster/health", "/cluster/keys", "/cluster/events"),
    *("/cluster/mesh", "/cluster/cache", "/insights", "/prefetch"),
    *("/consensus", "/consensus/members", "/consensus/mode", "/consensus/limits", "/consensus/regions"),
}
REPORTS: Final = {"/load", "/objectives", "/route"}
"""Applications call these routinely, so they are not audited."""
OPERATIONS: Final = {"/cache/purge", "/reload", "/withdraw", "/drain", "/cluster/ping", "/consensus/transfer", "/consensus/snapshot"}


def _need(method: str, path: str) -> RequiredGrant:
    if method == "GET" and path in VIEWS:
        return RequiredGrant("admin", "read", path.encode(), role="viewer")
    if method == "POST" and (path in REPORTS or path in OPERATIONS):
        return RequiredGrant("admin", "write", path.encode(), role="agent" if path in REPORTS else "operator")
    return RequiredGrant(None)


class AdminGuard:
    def __init__(self, policy: Callable[[], Policy], audit: AuditLog) -> None:
        self._policy = policy
        self._audit = audit
        self._reading: dict[int, tuple[web.Request, RequiredGrant]] = {}

    @web.middleware
    async def middleware(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        method = "GET" if request.method == "HEAD" else request.method
        resource = request.match_info.route.resource
        if method == "GET" and resource is not None and resource.canonical in PUBLIC:
            return await handler(request)
        need = _need(method, request.path)
        if method == "POST" and request.path == "/withdraw" and await is_local_caller(request):
            need = RequiredGrant(None, role="anyone")  # the pod's preStop hook has no credentials
        try:
            caller = request[CALLER] = self._check(request, need)
        except ApiError as error:
            headers = {"WWW-Authenticate": "Bearer"} if error.status == 401 else None
            return web.json_response({"error": error.detail}, status=error.status, headers=headers)
        if method == "GET":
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
            if need.role not in ("viewer", "agent"):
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
