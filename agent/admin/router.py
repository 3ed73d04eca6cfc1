"""Routes admin requests to their handlers, and finds the declaration that a request falls under."""

from collections.abc import Callable
from functools import cached_property

from aiohttp import web

from agent.admin.api import AdminApi
from agent.runtime.routes import Route, declared_on, handlers_of


def add_routes(router: web.UrlDispatcher, *apis: AdminApi) -> None:
    for api in apis:
        for route, handler in handlers_of(api):
            router.add_route(route.method, route.path, handler)
            if api.allows_head and route.method == "GET":
                router.add_route("HEAD", route.path, handler)


class LazyRoutes(web.PlainResource):
    """A feature's routes at and below `prefix`. The first request for such a path calls `load`, which imports their handlers."""

    def __init__(self, prefix: str, load: Callable[[], AdminApi]) -> None:
        super().__init__(prefix)
        self._load = load

    @cached_property
    def _router(self) -> web.UrlDispatcher:
        router = web.UrlDispatcher()
        add_routes(router, self._load())
        return router

    async def resolve(self, request: web.Request) -> tuple[web.UrlMappingMatchInfo | None, set[str]]:
        """Return the match, or else the methods that the path allows."""
        match = await self._router.resolve(request)
        if match.http_exception is None:
            return match, set()
        if isinstance(match.http_exception, web.HTTPMethodNotAllowed):
            return None, match.http_exception.allowed_methods
        return None, set()


async def find_route(request: web.Request) -> Route | None:
    """The declaration for a request's method and path, if there is one. HEAD falls under that of GET."""
    match = request.match_info
    if request.method == "HEAD":
        match = await request.app.router.resolve(request.clone(method="GET"))
    resource = match.route.resource
    if resource is None:
        return None
    for route in declared_on(match.handler):
        if route.method == match.route.method and route.path == resource.canonical:
            return route
    return None
