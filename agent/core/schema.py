"""Helpers for writing JSON schemas and OpenAPI operations."""

from typing import Any, Final

Schema = dict[str, Any]

TEXT: Final[Schema] = {"type": "string"}
NUMBER: Final[Schema] = {"type": "number"}
COUNT: Final[Schema] = {"type": "integer", "minimum": 0}
FLAG: Final[Schema] = {"type": "boolean"}
ANYTHING: Final[Schema] = {"type": "object"}


def fields(**properties: Schema) -> Schema:
    """An object schema with exactly these properties. A trailing _ marks a property as optional."""
    required = [name for name in properties if not name.endswith("_")]
    return {
        "type": "object",
        "properties": {name.rstrip("_"): schema for name, schema in properties.items()},
        "required": required,
        "additionalProperties": False,
    }


def array(item: Schema) -> Schema:
    return {"type": "array", "items": item}


def mapping(item: Schema) -> Schema:
    return {"type": "object", "additionalProperties": item}


def one_of(*values: str) -> Schema:
    return {"type": "string", "enum": list(values)}


def or_null(schema: Schema) -> Schema:
    return {"anyOf": [schema, {"type": "null"}]}


def ref(name: str) -> Schema:
    return {"$ref": f"#/components/schemas/{name}"}


def operation(
    summary: str, answers: dict[int, str], query: dict[str, str] | None = None, body: str = "", path: dict[str, str] | None = None
) -> dict[str, Any]:
    """Build an OpenAPI operation.

    `answers` maps each status to a schema name, or to comma-separated text content types. `query` and `path` describe the parameters.
    """
    result: dict[str, Any] = {"summary": summary, "responses": {}}
    for status, schema in answers.items():
        content: Schema = {"application/json": {"schema": ref(schema)}}
        if "/" in schema:
            content = {kind: {"schema": TEXT} for kind in schema.split(",")}
        result["responses"][str(status)] = {"description": schema, "content": content}
    parameters: list[dict[str, Any]] = []
    for key, description in (query or {}).items():
        parameters.append({"name": key, "in": "query", "description": description, "schema": TEXT})
    for key, description in (path or {}).items():
        parameters.append({"name": key, "in": "path", "required": True, "description": description, "schema": TEXT})
    if parameters:
        result["parameters"] = parameters
    if body:
        result["requestBody"] = {"required": True, "content": {"application/json": {"schema": ref(body)}}}
    return result
