"""Describes `GET /insights`."""

from agent.core.schema import operation, response_schemas
from agent.fleet.insights.status import AgentInsights

COMPONENTS = response_schemas(Insights=AgentInsights)
PATHS = {"/insights": {"get": operation("This agent's signals, predictions, incidents and advice", {200: "Insights", 409: "Error"})}}
