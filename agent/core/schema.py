"""Derives JSON schemas from request and response types, and builds OpenAPI operations."""

from collections.abc import Container, Iterable
from typing import Annotated, Any, Final, TypeVar, get_args, get_origin, get_type_hints

import msgspec

Schema = dict[str, Any]

TEXT: Final[Schema] = {"type": "string"}
NUMBER: Final[Schema] = {"type": "number"}
COUNT: Final[Schema] = {"type": "integer", "minimum": 0}
FLAG: Final[Schema] = {"type": "boolean"}
ANYTHING: Final[Schema] = {"type": "object"}
_IN_OPERATION_IDS: Final = str.maketrans({"/": "_", ".": "_", "{": None, "}": None})

_FOR_BROWSERS: Final = "for browsers"

T = TypeVar("T")
ForBrowsers = Annotated[T, _FOR_BROWSERS]
"""Marks a field of a request body that user tokens may send. The route's browser rule must confine one that selects or attributes data."""


def browser_fields(body: type[msgspec.Struct]) -> frozenset[str]:
    """The JSON names of the fields whose whole type is marked `ForBrowsers`."""
    hints = get_type_hints(body, include_extras=True)

    def is_marked(hint: Any) -> bool:
        return get_origin(hint) is Annotated and _FOR_BROWSERS in get_args(hint)

    return frozenset(field.encode_name for field in msgspec.structs.fields(body) if is_marked(hints[field.name]))


def choice(values: Iterable[str]) -> msgspec.Meta:
    """Annotates a string that comes from a table of names. The decoder does not enforce it."""
    return msgspec.Meta(extra_json_schema={"enum": list(values)})


def at_least(minimum: int) -> msgspec.Meta:
    """Annotates a number that the handler checks, with a better message than the decoder's."""
    return msgspec.Meta(extra_json_schema={"minimum": minimum})


def response_schema(kind: Any) -> Schema:
    """The schema of a type's JSON, without references. Objects allow no other fields, and fields with a default are always present."""
    return _derive(kind, defaults_required=True)


def request_schema(kind: Any, require: Iterable[str] = (), omit: Iterable[str] = ()) -> Schema:
    """Like `response_schema`, but fields with a default are optional. `require` and `omit` adapt a shared body type to one route."""
    schema = _derive(kind, defaults_required=False)
    if unknown := {*require, *omit} - schema["properties"].keys():
        raise ValueError(f"{kind.__name__} has no field {sorted(unknown)}")
    properties = {name: field for name, field in schema["properties"].items() if name not in omit}
    return {**schema, "properties": properties, "required": [*schema["required"], *require]}


def _derive(kind: Any, defaults_required: bool) -> Schema:
    (root,), components = msgspec.json.schema_components([kind], ref_template="{name}")

    def inline(source: Schema) -> Schema:
        schema = {**(components[source["$ref"]] if "$ref" in source else {}), **source}
        for keyword in ("$ref", "title", "default"):
            schema.pop(keyword, None)
        for keyword in ("items", "additionalProperties"):
            if isinstance(schema.get(keyword), dict):
                schema[keyword] = inline(schema[keyword])
        for keyword in ("anyOf", "prefixItems"):
            if keyword in schema:
                schema[keyword] = [inline(option) for option in schema[keyword]]
        if "enum" in schema and all(isinstance(value, str) for value in schema["enum"]):
            schema["type"] = "string"
        if "properties" in schema:
            defaults = [name for name, field in schema["properties"].items() if defaults_required and "default" in field]
            schema["required"] = [*schema.get("required", ()), *defaults]
            schema["properties"] = {name: inline(field) for name, field in schema["properties"].items()}
            schema["additionalProperties"] = False
        return schema

    return inline(root)


def response_schemas(*kinds: type, **aliases: Any) -> dict[str, Schema]:
    """Component schemas, named after the classes or the keywords."""
    return {name: response_schema(kind) for name, kind in ({kind.__name__: kind for kind in kinds} | aliases).items()}


def with_operation_ids(paths: dict[str, dict[str, Any]]) -> dict[str, dict[str, Any]]:
    """Name each operation after its method and path."""
    return {
        path: {method: {**one, "operationId": method + path.translate(_IN_OPERATION_IDS)} for method, one in methods.items()}
        for path, methods in paths.items()
    }


def with_portable_arrays(node: Any) -> Any:
    """An equivalent copy of a document that client generators can read: they need an item schema, and refuse `items: false`."""
    if isinstance(node, list):
        return [with_portable_arrays(item) for item in node]
    if not isinstance(node, dict):
        return node
    result = {key: with_portable_arrays(value) for key, value in node.items()}
    if result.get("type") == "array":
        if "prefixItems" not in result:
            result.setdefault("items", {})
        elif result.get("items") is False:
            del result["items"]
            result["maxItems"] = len(result["prefixItems"])
    return result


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


def ref(name: str) -> Schema:
    return {"$ref": f"#/components/schemas/{name}"}


def operation(
    summary: str,
    answers: dict[int, str],
    query: dict[str, str] | None = None,
    body: str = "",
    path: dict[str, str] | None = None,
    required: Container[str] = (),
) -> dict[str, Any]:
    """Build an OpenAPI operation.

    `answers` maps each status to a schema name, or to comma-separated text content types. `query` and `path` describe the parameters,
    and `required` names the query parameters without which the route refuses a request.
    """
    result: dict[str, Any] = {"summary": summary, "responses": {}}
    for status, schema in answers.items():
        content: Schema = {"application/json": {"schema": ref(schema)}}
        if "/" in schema:
            content = {kind: {"schema": TEXT} for kind in schema.split(",")}
        result["responses"][str(status)] = {"description": schema, "content": content}
    parameters: list[dict[str, Any]] = []
    for key, description in (query or {}).items():
        parameters.append({"name": key, "in": "query", "required": key in required, "description": description, "schema": TEXT})
    for key, description in (path or {}).items():
        parameters.append({"name": key, "in": "path", "required": True, "description": description, "schema": TEXT})
    if parameters:
        result["parameters"] = parameters
    if body:
        result["requestBody"] = {"required": True, "content": {"application/json": {"schema": ref(body)}}}
    return result
