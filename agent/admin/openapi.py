"""Builds the admin API's OpenAPI document from the routes. Tests check responses against it."""

from collections.abc import Iterable, Sequence
from typing import Any, Final

from agent.admin.applications import ApplicationsApi
from agent.admin.common import CommonApi, HealthApi
from agent.admin.objectives import ObjectivesApi
from agent.admin.page import PageApi
from agent.admin.responses import Error
from agent.core.schema import response_schema, with_portable_arrays
from agent.framework.spec import FeatureSpec, resolve
from agent.runtime.route_docs import RouteDocs
from agent.runtime.routes import Route, routes_of

_IN_OPERATION_IDS: Final = str.maketrans({"/": "_", ".": "_", "{": None, "}": None})


def all_routes(specs: Iterable[FeatureSpec]) -> list[Route]:
    """The common routes and those of the given features, whose handlers this imports."""
    apis = [HealthApi, CommonApi, ApplicationsApi, ObjectivesApi, PageApi]
    apis += [resolve(spec.admin.handlers) for spec in specs if spec.admin]
    return [route for api in apis for route, _ in routes_of(api)]


def build_document(specs: Sequence[FeatureSpec]) -> dict[str, Any]:
    """The document for the common routes and those of the given features."""
    docs = RouteDocs(Error)
    paths: dict[str, dict[str, Any]] = {}
    for route in all_routes(specs):
        method = route.method.lower()
        operation_id = method + route.path.translate(_IN_OPERATION_IDS)
        paths.setdefault(route.path, {})[method] = {**docs.operation(route), "operationId": operation_id}
    status = docs.schemas["Status"]
    for types in (resolve(spec.status_types) for spec in specs if spec.status_types):
        if duplicates := status["properties"].keys() & types.keys():
            raise ValueError(f"/status has the fields {sorted(duplicates)} twice")
        status["properties"] |= {name: response_schema(kind) for name, kind in types.items()}
        status["required"] += types.keys()
    return {
        "openapi": "3.1.0",
        "info": {"title": "Pilotfish agent admin API", "version": "1"},
        "paths": paths,
        "components": {"schemas": with_portable_arrays(docs.schemas)},
    }
