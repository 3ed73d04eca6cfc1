"""`GET /insights`."""

from aiohttp import web

from agent.admin.api import AdminApi, error_response, json_response
from agent.features.insights.spec import INSIGHTS


class InsightsApi(AdminApi):
    async def show(self, request: web.Request) -> web.Response:
        view = self.agent.get(INSIGHTS)
        return json_response(view()) if view is not None else error_response("add `insights: {}` to the agent's configuration", 409)
