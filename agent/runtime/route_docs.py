"""Describes `Route` declarations in OpenAPI. Each server adds its own operation IDs and security schemes."""

from typing import Any

from agent.core.schema import TEXT, Named, Schema, ref, request_schema, response_schema
from agent.runtime.routes import Route


class RouteDocs:
    """Builds one server's operations, and collects the schemas that they refer to. `error` is the body of its error responses."""

    def __init__(self, error: type | Named) -> None:
        self._error = error
        self.schemas: dict[str, Schema] = {}

    def operation(self, route: Route) -> dict[str, Any]:
        contents = dict.fromkeys(route.statuses, route.response) | dict.fromkeys(route.errors, self._error)
        responses = {str(status): self._response(content) for status, content in contents.items()}
        operation: dict[str, Any] = {"summary": route.summary, "responses": responses}
        if route.parameters:
            operation["parameters"] = [_parameter(route, name) for name in route.parameters]
        if route.body is not None:
            name = self._add(route.body, is_request=True)
            operation["requestBody"] = {"required": True, "content": json_content(name)}
        return operation

    def _response(self, content: type | Named | str) -> dict[str, Any]:
        if isinstance(content, str):
            return {"description": content, "content": {kind: {"schema": TEXT} for kind in content.split(",")}}
        name = self._add(content)
        return {"description": name, "content": json_content(name)}

    def _add(self, content: type | Named, *, is_request: bool = False) -> str:
        """Add the content's schema, and return its name."""
        named = content if isinstance(content, Named) else Named(content.__name__, content)
        if isinstance(named.source, dict):
            schema = self._with_references(named.source)
        elif is_request:
            schema = request_schema(named.source, named.require, named.omit)
        else:
            schema = response_schema(named.source)
        if self.schemas.setdefault(named.name, schema) != schema:
            raise ValueError(f"two different schemas are named {named.name}")
        return named.name

    def _with_references(self, node: Any) -> Any:
        """A copy of a literal schema, in which each `Named` has become a reference."""
        if isinstance(node, Named):
            return ref(self._add(node))
        if isinstance(node, dict):
            return {key: self._with_references(value) for key, value in node.items()}
        return node


def json_content(schema_name: str) -> dict[str, Any]:
    return {"application/json": {"schema": ref(schema_name)}}


def _parameter(route: Route, name: str) -> dict[str, Any]:
    is_in_path = f"{{{name}}}" in route.path
    return {
        "name": name,
        "in": "path" if is_in_path else "query",
        "required": is_in_path or name in route.required,
        "description": route.parameters[name],
        "schema": TEXT,
    }
