"""Derives the OpenAPI description of the document, persona and subject routes from their request and response types."""

import re
from typing import Any, Final

import msgspec

from agent.core.schema import ANYTHING, operation
from agent.documents import responses

_ERRORS: Final = dict.fromkeys((400, 403, 404, 409, 412, 413, 422, 429, 503, 504, 507), "DocumentError")
_REFERENCE: Final = "#/components/schemas/"


def describe() -> dict[str, Any]:
    from agent.documents.endpoints import ENDPOINTS, LISTING, PARAMETERS

    endpoints = LISTING, *ENDPOINTS
    bodies = [endpoint.body for endpoint in endpoints if endpoint.body]
    _, requests = msgspec.json.schema_components(bodies, ref_template=_REFERENCE + "documents.{name}")
    _, schemas = msgspec.json.schema_components([endpoint.response for endpoint in endpoints], ref_template=_REFERENCE + "{name}")
    schemas = {name: {**schema, "additionalProperties": False} for name, schema in schemas.items()}
    schemas |= msgspec.json.schema_components([responses.DocumentError])[1]
    for name, schema in {**requests, "JsonObject": ANYTHING}.items():  # generators name classes by title, and counters also have an `Add`
        schemas[f"documents.{name}"] = {**schema, "title": f"documents.{name}"}
    paths: dict[str, dict[str, Any]] = {}
    for endpoint in endpoints:
        method, path = endpoint.method.lower(), endpoint.path
        query = {name: PARAMETERS[name] for name in endpoint.parameters.split()}
        names = dict.fromkeys(re.findall(r"{(\w+)}", path), "Percent-encoded UTF-8")
        body = endpoint.body and "documents." + (endpoint.body.__name__ if endpoint.body.__name__ in requests else "JsonObject")
        described = operation(endpoint.summary, {200: endpoint.response.__name__, **_ERRORS}, query, body, names, endpoint.required)
        paths.setdefault(f"/v1/{path}", {})[method] = {**described, "operationId": "_".join([method, "v1", *re.findall(r"\w+", path)])}
    return {"paths": paths, "components": {"schemas": schemas}}
