"""Derives JSON schemas from request and response types."""

from collections.abc import Iterable
from typing import Annotated, Any, Final, NamedTuple, TypeVar, get_args, get_origin, get_type_hints

import msgspec

Schema = dict[str, Any]

TEXT: Final[Schema] = {"type": "string"}
NUMBER: Final[Schema] = {"type": "number"}
COUNT: Final[Schema] = {"type": "integer", "minimum": 0}
FLAG: Final[Schema] = {"type": "boolean"}
ANYTHING: Final[Schema] = {"type": "object"}

_FOR_BROWSERS: Final = "for browsers"

T = TypeVar("T")
ForBrowsers = Annotated[T, _FOR_BROWSERS]
"""Marks a field of a request body that user tokens may send. The route's browser rule must confine one that selects or attributes data."""


class Named(NamedTuple):
    """JSON whose OpenAPI schema is not simply that of one type, under the type's name."""

    name: str
    source: Any
    """A type, a literal schema, or a tuple of alternatives."""
    require: tuple[str, ...] = ()
    """With `omit`, adapts a shared body type to one route."""
    omit: tuple[str, ...] = ()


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


def array(item: Schema | Named) -> Schema:
    return {"type": "array", "items": item}


def mapping(item: Schema) -> Schema:
    return {"type": "object", "additionalProperties": item}


def ref(name: str) -> Schema:
    return {"$ref": f"#/components/schemas/{name}"}
