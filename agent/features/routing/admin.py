"""`POST /route`: asks a service's balancer for an endpoint."""

from typing import Final

import msgspec
from aiohttp import web

from agent.admin.api import AdminApi, RequestError, json_response
from agent.features.routing.decision import RouteDecision, RouteRequest, decide
from agent.runtime.routes import Route

INFERENCE: Final = "ai_inference"


class RoutingApi(AdminApi):
    @Route(
        "POST", "/route", "agent", "Ask a service's balancer for an endpoint", RouteDecision, errors=(400, 403, 404, 503), body=RouteRequest
    )
    async def route(self, request: web.Request) -> web.Response:
        try:
            query = msgspec.json.decode(await request.read() or b"{}", type=RouteRequest)
        except (msgspec.MsgspecError, ValueError) as error:
            raise RequestError(400, f"body: {error}") from None
        if model_service := self._model_service(query):
            query = msgspec.structs.replace(query, service=model_service, request_type=model_service)
        cluster = self.agent.path.clusters[self._service(query)]
        now = self.agent.loop.time()
        decision = decide(cluster, query, now)
        if decision is None:
            raise RequestError(503, cluster.explain_none(now)[1])
        return json_response(decision)

    def _model_service(self, query: RouteRequest) -> str:
        """The first service with a model API, for an inference request that names no service."""
        services = self.agent.settings.services
        if query.service or query.request_type != INFERENCE or INFERENCE in services:
            return ""
        return next((name for name, service in services.items() if service.model_api is not None), "")

    def _service(self, query: RouteRequest) -> str:
        """The named service; by default the one named after the request type, the only one, or the catch-all."""
        services = self.agent.settings.services
        defaults = [query.request_type, *(name for name, service in services.items() if len(services) == 1 or "*" in service.hosts)]
        for name in [query.service] if query.service else defaults:
            if name in self.agent.path.clusters:
                return name
        raise RequestError(404, f"service: found {query.service!r}, expected one of the agent's services: {', '.join(services) or 'none'}")
