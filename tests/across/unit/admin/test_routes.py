"""The admin API's router, OpenAPI document and manual agree with its declarations."""

import asyncio
from pathlib import Path

import pytest

import agent
from agent.admin.openapi import all_routes
from agent.admin.router import find_route
from agent.app.registry import FEATURES
from agent.core.schema import Named
from agent.runtime.route_docs import RouteDocs
from agent.runtime.routes import Route
from tests.harness.admin_routes import application, routed_request

ROUTES = all_routes(FEATURES)
MANUAL = Path(agent.__file__).parents[1] / "docs" / "reference" / "api.md"


def test_every_declared_route_is_served():
    """A feature's route is out of reach unless it lies below the prefix in its spec."""
    for route in ROUTES:
        request = routed_request(f"{route.method} {route.path.format(name='app.js')}")
        assert asyncio.run(find_route(request)) is route


def test_every_common_route_is_documented():
    served = {(route.method, route.resource.canonical) for route in application().router.routes() if route.method != "HEAD"}
    assert ("GET", "/status") in served
    assert served <= {(route.method, route.path) for route in ROUTES}


@pytest.mark.parametrize(
    ("line", "status", "allowed"),
    [
        ("GET /cluster/unknown", 404, None),
        ("GET /cluster/cache/unknown", 404, None),
        ("PUT /cluster/keys", 405, "GET,POST"),
        ("POST /cluster/cache", 405, "GET"),
        ("HEAD /cluster/events", 405, "GET"),
        ("POST /prefetch", 405, "GET,HEAD"),
        ("POST /status", 405, "GET,HEAD"),
    ],
)
def test_a_request_without_a_route_is_refused(line, status, allowed):
    error = routed_request(line).match_info.http_exception
    assert (error.status, error.headers.get("Allow")) == (status, allowed)


def test_the_manual_lists_every_route_with_its_role():
    def row(route):
        query = ", ".join(f"`{name}`" for name in route.parameters if f"{{{name}}}" not in route.path)
        return f"| `{route.method}` | `{route.path}` | {route.role} | {route.summary} | {query} |"

    listed = [line for line in MANUAL.read_text().splitlines() if line.startswith(("| `GET`", "| `POST`", "| `PUT`", "| `DELETE`"))]
    assert sorted(listed) == sorted(map(row, ROUTES))


def test_two_schemas_cannot_share_a_name():
    docs = RouteDocs(Named("Error", str))
    docs.operation(Route("GET", "/a", "viewer", "Numbers", Named("Items", list[int])))
    with pytest.raises(ValueError, match="two different schemas are named Items"):
        docs.operation(Route("GET", "/b", "viewer", "Names", Named("Items", list[str])))
