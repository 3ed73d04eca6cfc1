"""The admin HTTP server. Each route is declared on its handler, with `agent.runtime.routes.Route`."""

import logging
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from ssl import SSLContext
from typing import Any

from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError
from aiohttp.typedefs import Handler, Middleware

from agent.admin import responses
from agent.admin.api import AdminApi, RequestError, error_response
from agent.admin.applications import ApplicationsApi
from agent.admin.common import CommonApi, HealthApi
from agent.admin.objectives import ObjectivesApi
from agent.admin.page import PageApi
from agent.admin.router import LazyRoutes, add_routes
from agent.core.statuses import ReloadStatus
from agent.framework.context import AgentContext
from agent.framework.feature import FeatureSet
from agent.framework.spec import AdminRoutes, resolve
from agent.runtime.origin_checks import foreign_site, known_name
from agent.runtime.runner import listen, make_runner
from agent.runtime.unix_socket import UnixSocket


def _no_bad_requests(record: logging.LogRecord) -> bool:
    """Suppress the non-JSON traceback that aiohttp logs for each malformed request. The client still gets a 400."""
    return not record.exc_info or not isinstance(record.exc_info[1], HttpProcessingError)


class AdminServer:
    """Serves one agent's admin API. `reload` reloads the configuration, given the cause to log."""

    def __init__(self, agent: AgentContext, features: FeatureSet, reload: Callable[[str], Awaitable[ReloadStatus]]) -> None:
        self.agent = agent
        self.features = features
        self.address = ""
        self.health_addresses: list[str] = []
        self._health = HealthApi(agent, features)
        self._common = CommonApi(agent, features, reload)
        self._runners: list[web.AppRunner] = []
        self._apis: dict[AdminRoutes, AdminApi] = {}

    def api(self, routes: AdminRoutes) -> AdminApi:
        """A feature's handlers, imported on first use."""
        if routes not in self._apis:
            self._apis[routes] = resolve(routes.handlers)(self.agent)
        return self._apis[routes]

    def _application(self) -> web.Application:
        app = web.Application(
            client_max_size=65_536,
            middlewares=[_errors_as_json, _check_host, _check_origin, *self.agent.admin_middlewares],
        )
        add_routes(app.router, self._health, self._common, ApplicationsApi(self.agent), ObjectivesApi(self.agent), PageApi(self.agent))
        for spec in self.agent.specs:
            if spec.admin:
                app.router.register_resource(LazyRoutes(spec.admin.prefix, partial(self.api, spec.admin)))
        return app

    async def start(self, address: str, health: Iterable[str] = (), health_middlewares: Iterable[Middleware] = ()) -> None:
        """Serve the admin API at `address`, and only the read-only health routes at each of `health`."""
        for spec in self.features.specs:
            if spec.admin:
                self.api(spec.admin)
        self.address = (await self._serve(self._application(), [address]))[0]
        if self.agent.admin_tls is not None:
            tls_address, context = self.agent.admin_tls
            self.agent.addresses["admin_tls"] = await self._serve(self._application(), [tls_address], context)
            self.agent.management_addresses += self.agent.addresses["admin_tls"]
        if health:
            watched = web.Application(client_max_size=1_024, middlewares=[_errors_as_json, *health_middlewares])
            add_routes(watched.router, self._health)
            self.health_addresses = await self._serve(watched, health)

    async def _serve(self, app: web.Application, addresses: Iterable[str], tls: SSLContext | None = None) -> list[str]:
        """Listen on the addresses and return them with any kernel-assigned ports."""
        logging.getLogger("aiohttp.server").addFilter(_no_bad_requests)
        runner = make_runner(app, handle_signals=False)
        self._runners.append(runner)
        await runner.setup()
        paths = {}
        for address in addresses:
            if address.startswith("unix:"):
                sock = UnixSocket(address[5:]).socket
                paths[sock.getsockname()] = address[5:]
                await web.SockSite(runner, sock).start()
            else:
                await listen(runner, address, tls, reuse_port=self.agent.settings.listen.reuse_port)
        return [_format_address(paths.get(place, place)) for place in runner.addresses]

    async def stop(self) -> None:
        for api in self._apis.values():
            api.close()
        for runner in self._runners:
            await runner.cleanup()


@web.middleware
async def _errors_as_json(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Return errors, including unknown paths, wrong methods and oversized bodies, in the API's JSON format."""
    try:
        return await handler(request)
    except RequestError as error:
        return error_response(str(error), error.status)
    except web.HTTPException as error:
        if error.status == 404 and request.path.startswith("/v1/"):
            return _wrong_port_response(request.path)
        headers = {"Allow": error.headers["Allow"]} if "Allow" in error.headers else None
        return web.json_response(responses.Error(error=error.reason), status=error.status, headers=headers)


def _wrong_port_response(path: str) -> web.Response:
    """The SDKs show `detail` as their error message."""
    detail = f"{path} belongs to the application API (`api.listen`), but this is the agent's admin or health port"
    return web.json_response({"error": "Not Found", "detail": detail}, status=404)


@web.middleware
async def _check_host(request: web.Request, handler: Handler) -> web.StreamResponse:
    if not known_name(request.host, _local_address(request)):
        return error_response(f"Host: found {request.host!r}, expected an address or localhost", 421)
    return await handler(request)


def _format_address(address: Any) -> str:
    """Format a socket address in configuration syntax."""
    if isinstance(address, str):
        return f"unix:{address}"
    return f"[{address[0]}]:{address[1]}" if ":" in address[0] else f"{address[0]}:{address[1]}"


def _local_address(request: web.Request) -> str:
    """Return the connection's local IP address, or an empty string for a Unix socket, which browsers cannot open."""
    name = request.transport.get_extra_info("sockname") if request.transport is not None else ""
    return str(name[0]) if isinstance(name, tuple) else ""


@web.middleware
async def _check_origin(request: web.Request, handler: Handler) -> web.StreamResponse:
    site = foreign_site(request.method, request.host, request.headers)
    if site:
        return error_response(f"cross-site requests ({site}) are not allowed", 403)
    return await handler(request)
