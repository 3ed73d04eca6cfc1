"""`GET /insights`."""

from aiohttp import web

from agent.admin.api import AdminApi, error_response, json_response
from agent.core.schema import Named
from agent.features.insights.spec import INSIGHTS
from agent.fleet.insights.status import AgentInsights
from agent.runtime.routes import Route


class InsightsApi(AdminApi):
    @Route(
        "GET",
        "/insights",
        "viewer",
        "This agent's signals, predictions, incidents and advice",
        Named("Insights", AgentInsights),
        errors=(409,),
    )
    async def show(self, request: web.Request) -> web.Response:
        view = self.agent.get(INSIGHTS)
        return json_response(view()) if view is not None else error_response("add `insights: {}` to the agent's configuration", 409)
