"""Builds the OpenAPI document from the routes. Tests check responses against it."""

import re
from collections.abc import Iterable
from typing import Any, Final

from agent import __version__
from agent.core.schema import Named, response_schema, with_portable_arrays
from agent.runtime.api.errors import ErrorBody
from agent.runtime.route_docs import RouteDocs, json_content
from agent.runtime.routes import Route

_ERROR: Final = Named("ApiError", {**response_schema(ErrorBody), "additionalProperties": True})
_REFUSALS: Final = {
    "401": "The caller is not authenticated",
    "403": "The caller lacks permission, or the request is cross-site",
    "421": "The Host header is not allowed",
    "429": "Too many streams",
    "503": "There is no leader, or the store is unavailable; nothing was changed",
    "504": "The outcome is unknown",
}
_WORDS: Final = re.compile(r"[^A-Za-z0-9]+")


def document(routes: Iterable[Route]) -> dict[str, Any]:
    docs = RouteDocs(_ERROR)
    paths: dict[str, Any] = {}
    refusals = {status: {"description": text, "content": json_content(_ERROR.name)} for status, text in _REFUSALS.items()}
    for route in routes:
        method = route.method.lower()
        operation = docs.operation(route)
        operation["operationId"] = method + "_" + _WORDS.sub("_", route.path).strip("_")
        operation["responses"] = refusals | operation["responses"]
        operation["x-role"] = route.role
        if route.role != "anyone":
            operation["security"] = [{"token": []}, {"certificate": []}]
        paths.setdefault(route.path, {})[method] = operation
    return {
        "openapi": "3.1.0",
        "info": {"title": "Pilotfish coordinator API", "version": __version__},
        "paths": paths,
        "components": {
            "schemas": with_portable_arrays(docs.schemas),
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}, "certificate": {"type": "mutualTLS"}},
        },
    }
