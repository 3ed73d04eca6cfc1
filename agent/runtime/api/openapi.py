"""Merges each service's OpenAPI description into one document."""

from collections.abc import Iterable
from typing import Any, Final

from agent.core.schema import Schema, operation, response_schema, with_portable_arrays
from agent.runtime.api.errors import ErrorBody

_THIS: Final = operation("This document", {200: "OpenApi", 403: "Refusal", 421: "Refusal"})
PATHS: Final[dict[str, Any]] = {"/v1/openapi.json": {"get": {**_THIS, "operationId": "get_v1_openapi_json"}}}
COMPONENTS: Final[dict[str, Schema]] = {
    "OpenApi": {"type": "object", "required": ["openapi", "info", "paths"]},
    "Refusal": response_schema(ErrorBody),
}


def document(parts: Iterable[dict[str, Any]]) -> dict[str, Any]:
    """Merge `parts`, each of which has `paths` and uniquely named `components`."""
    paths = dict(PATHS)
    schemas = dict(COMPONENTS)
    for part in parts:
        paths.update(part["paths"])
        schemas.update(part["components"]["schemas"])
    info = {"title": "Pilotfish agent API", "version": "1"}
    return {"openapi": "3.1.0", "info": info, "paths": paths, "components": {"schemas": with_portable_arrays(schemas)}}
