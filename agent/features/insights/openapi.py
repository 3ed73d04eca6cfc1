"""Describes `GET /insights`."""

from agent.core.anomaly.view import PROPERTIES
from agent.core.schema import NUMBER, TEXT, fields, mapping, operation

COMPONENTS = {"Insights": fields(**PROPERTIES, signals=mapping(fields(value=NUMBER, limit=NUMBER)), problems=mapping(TEXT))}
PATHS = {"/insights": {"get": operation("This agent's signals, predictions, incidents and advice", {200: "Insights", 409: "Error"})}}
