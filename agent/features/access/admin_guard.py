"""Authorizes admin API requests. A route that is not listed here needs the admin role."""

from collections.abc import Callable
from typing import Final

from aiohttp import web
from aiohttp.typedefs import Handler, Middleware

from agent.admin.api import RequestError
from agent.coordinator.access_control import ANYBODY
from agent.features.access.audit import AuditLog
from agent.features.access.policy import Need, Policy
from agent.framework.exposure import is_loopback
from agent.runtime.api.errors import ApiError

PUBLIC: Final = {"/healthz", "/readyz", "/readyz/outbound", "/", "/ui/{name}"}
VIEWS: Final = {
    *("/metrics", "/config", "/clusters", "/cache", "/routes", "/why", "/status", "/plugins", "/debug/loop", "/openapi.json"),
    *("/cluster", "/cluster/members", "/cluster/wan", "/cluster/holders", "/cluster/health", "/cluster/keys", "/cluster/events"),
    *("/cluster/mesh", "/cluster/cache", "/insights", "/prefetch"),
    *("/consensus", "/consensus/members", "/consensus/mode", "/consensus/limits", "/consensus/regions"),
}
REPORTS: Final = {"/load", "/route"}
"""Applications call these routinely, so they are not audited."""
OPERATIONS: Final = {"/cache/purge", "/reload", "/withdraw", "/drain", "/cluster/ping", "/consensus/transfer", "/consensus/snapshot"}


def _need(method: str, path: str, peer: str) -> Need:
    if method == "GET" and path in VIEWS:
        return Need("admin", "read", path.encode(), role="viewer")
    if method == "POST" and path == "/withdraw" and (not peer or is_loopback(peer)):
        return Need(None, role="anyone")  # the pod's preStop hook has no credentials
    if method == "POST" and (path in REPORTS or path in OPERATIONS):
        return Need("admin", "write", path.encode(), role="agent" if path in REPORTS else "operator")
    return Need(None)


def admin_guard(policy: Callable[[], Policy], audit: AuditLog) -> Middleware:
    @web.middleware
    async def guard(request: web.Request, handler: Handler) -> web.StreamResponse:
        resource = request.match_info.route.resource
        path = resource.canonical if resource is not None else ""
        method = "GET" if request.method == "HEAD" else request.method
        if method == "GET" and path in PUBLIC:
            return await handler(request)
        caller, action = ANYBODY, f"{request.method} {request.path[:200]}"
        peer = "unknown" if request.remote is None else request.remote  # empty on a Unix socket
        need = _need(method, path, peer)
        try:
            caller = policy().identify(request.headers.get("Authorization"), request.transport)
            policy().require(caller, need)
        except ApiError as error:
            audit.denied(caller, peer, action, error)
            headers = {"WWW-Authenticate": "Bearer"} if error.status == 401 else None
            return web.json_response({"error": error.detail}, status=error.status, headers=headers)
        if need.role in ("viewer", "agent"):
            return await handler(request)
        status = None
        try:
            response = await handler(request)
            status = response.status
            return response
        except (RequestError, web.HTTPException) as error:
            status = error.status
            raise
        finally:
            audit.allowed(caller, peer, action, status)

    return guard
