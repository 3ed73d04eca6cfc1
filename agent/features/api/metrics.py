"""Metrics of the application API listener."""

from typing import TYPE_CHECKING, Final

from agent.framework.metrics import COUNTER, GAUGE, Families, MetricDefinitions

if TYPE_CHECKING:
    from agent.runtime.api.server import ApiServer

METRICS: Final[MetricDefinitions] = {
    "pilotfish_api_requests": (COUNTER, ("operation",), "Application API requests by operation"),
    "pilotfish_api_errors": (COUNTER, ("code",), "Application API errors by code"),
    "pilotfish_api_connections": (GAUGE, (), "Open application API connections"),
}


def api_metrics(families: Families, server: "ApiServer") -> None:
    for methods in server.router.routes.values():
        for route in methods.values():
            families.add("pilotfish_api_requests", (route.label,), route.count)
    for code, count in sorted(server.stats.errors.items()):
        families.add("pilotfish_api_errors", (code,), count)
    families.add("pilotfish_api_connections", (), len(server.connections))
