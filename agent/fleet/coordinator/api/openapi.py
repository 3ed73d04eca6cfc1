"""Builds the OpenAPI document from the routes. Tests check responses against it."""

import re
from collections.abc import Iterable
from typing import Any, Final

from agent import __version__
from agent.core.schema import Schema, ref, response_schema, with_portable_arrays
from agent.fleet.coordinator.part import Route
from agent.runtime.api.errors import ErrorBody

COMMON: Final[dict[str, Schema]] = {
    "ApiError": {**response_schema(ErrorBody), "additionalProperties": True},
}
_REFUSALS: Final = {
    "401": "The caller is not authenticated",
    "403": "The caller lacks permission, or the request is cross-site",
    "421": "The Host header is not allowed",
    "429": "Too many streams",
    "503": "There is no leader, or the store is unavailable; nothing was changed",
    "504": "The outcome is unknown",
}
_WORDS: Final = re.compile(r"[^A-Za-z0-9]+")
_PATTERN: Final = re.compile(r"\{(\w+):[^{}]*\}")


def document(routes: Iterable[Route], components: dict[str, Schema]) -> dict[str, Any]:
    """Build the document from routes and the schemas they reference."""
    paths: dict[str, Any] = {}
    refusal = {"content": {"application/json": {"schema": ref("ApiError")}}}
    for route in routes:
        path = _PATTERN.sub(r"{\1}", route.path)
        method = route.method.lower()
        operation = dict(route.operation)
        operation["operationId"] = method + "_" + _WORDS.sub("_", path).strip("_")
        operation["responses"] = {
            **{status: {"description": description, **refusal} for status, description in _REFUSALS.items()},
            **route.operation["responses"],
        }
        operation["x-role"] = route.role
        if route.role != "anyone":
            operation["security"] = [{"token": []}, {"certificate": []}]
        paths.setdefault(path, {})[method] = operation
    return {
        "openapi": "3.1.0",
        "info": {"title": "Pilotfish coordinator API", "version": __version__},
        "paths": paths,
        "components": {
            "schemas": with_portable_arrays({**COMMON, **components}),
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}, "certificate": {"type": "mutualTLS"}},
        },
    }
