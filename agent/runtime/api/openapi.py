"""Derives the OpenAPI document from the route declarations, and serves it."""

import re
from collections.abc import Iterable
from dataclasses import replace
from typing import Any, Final

import msgspec

from agent.core.schema import TEXT, Named, Schema, ref, request_schema, response_schema, with_portable_arrays
from agent.runtime.api.call import Call
from agent.runtime.api.declaration import Api, Content, Endpoint, Media, needs
from agent.runtime.api.errors import ErrorBody

REFUSAL: Final = Named("Refusal", ErrorBody)
_JSON: Final = "application/json"


def document(apis: Iterable[Api[Any]]) -> dict[str, Any]:
    """The OpenAPI document of these services, whose schemas must have distinct names."""
    paths: dict[str, dict[str, Any]] = {}
    components: dict[str, Schema] = {}
    for api in apis:
        schemas = _Schemas(api)
        for endpoint in _with_short_forms(api.endpoints):
            operations = paths.setdefault(f"/v1/{endpoint.path}", {})
            operations[endpoint.method.lower()] = _operation(api, endpoint, schemas)
        components |= schemas.components()
    return {
        "openapi": "3.1.0",
        "info": {"title": "Pilotfish agent API", "version": "1"},
        "paths": paths,
        "components": {"schemas": with_portable_arrays(components)},
    }


def _with_short_forms(endpoints: Iterable[Endpoint[Any]]) -> Iterable[Endpoint[Any]]:
    for endpoint in endpoints:
        if (short := endpoint.short_form) is not None:
            yield replace(endpoint, path=short.path, summary=short.summary, response=short.response, query=short.query, headers=())
        yield endpoint


def _operation(api: Api[Any], endpoint: Endpoint[Any], schemas: _Schemas) -> dict[str, Any]:
    default_id = "_".join([endpoint.method.lower(), "v1", *re.findall(r"\w+", endpoint.path)])
    operation: dict[str, Any] = {
        "summary": endpoint.summary,
        "operationId": endpoint.operation_id or default_id,
        "responses": _responses(api, endpoint, schemas),
    }
    if parameters := _parameters(api, endpoint):
        operation["parameters"] = parameters
    if endpoint.body is not None:
        operation["requestBody"] = {"required": not endpoint.is_body_optional, "content": schemas.request(endpoint.body)}
    return operation


def _responses(api: Api[Any], endpoint: Endpoint[Any], schemas: _Schemas) -> dict[str, Any]:
    contents: dict[int, Content | str] = dict(endpoint.other_responses)
    if endpoint.response is not None:
        contents[endpoint.status] = endpoint.response
    for status in (*api.errors, *endpoint.errors):
        contents[status] = api.error
    return {str(status): schemas.response(contents[status]) for status in sorted(contents)}


def _parameters(api: Api[Any], endpoint: Endpoint[Any]) -> list[dict[str, Any]]:
    def describe(name: str, place: str, description: str, **more: bool) -> dict[str, Any]:
        return {"name": name, "in": place, **more, "description": description, "schema": TEXT}

    parameters = [describe(one.name, "query", one.description, required=one.is_required) for one in endpoint.query]
    for name in re.findall(r"{(\w+)}", endpoint.path):
        parameters.append(describe(name, "path", endpoint.name_description or api.path_parameters[name], required=True))
    for header in endpoint.headers:
        parameters.append(describe(header.name, "header", header.description))
    return parameters


class _Schemas:
    """Describes the contents of one service's requests and responses, and collects the schemas that they refer to."""

    def __init__(self, api: Api[Any]) -> None:
        self._api = api
        self._requests: dict[str, Named] = {}
        self._responses: dict[str, Named] = {}

    def request(self, content: Content) -> dict[str, Any]:
        """An OpenAPI content object."""
        if isinstance(content, Media):
            return {kind: {"schema": content.schema} for kind in content.types}
        named = _named(content)
        self._requests[named.name] = named
        return {_JSON: {"schema": ref(self._api.body_prefix + named.name)}}

    def response(self, content: Content | str) -> dict[str, Any]:
        """An OpenAPI response object."""
        if isinstance(content, str):
            return {"description": content}
        if isinstance(content, Media):
            response: dict[str, Any] = {"description": ",".join(content.types), "content": {}}
            if content.json is not None:
                response = self.response(content.json)
            response["content"] |= {kind: {"schema": content.schema} for kind in content.types}
            return response
        named = _named(content)
        self._responses[named.name] = named
        return {"description": named.name, "content": {_JSON: {"schema": ref(named.name)}}}

    def components(self) -> dict[str, Schema]:
        """The schemas of all contents that were described."""
        return self._inlined() if self._api.inline_schemas else self._referenced()

    def _inlined(self) -> dict[str, Schema]:
        schemas: dict[str, Schema] = {}

        def inline(source: Any) -> Schema:
            if isinstance(source, Named):
                schemas[source.name] = inline(source.source)
                return ref(source.name)
            if isinstance(source, tuple):
                return {"anyOf": [inline(alternative) for alternative in source]}
            return source if isinstance(source, dict) else response_schema(source)

        for named in self._responses.values():
            inline(named)
        for named in self._requests.values():
            schemas[self._api.body_prefix + named.name] = request_schema(named.source, named.require, named.omit)
        return schemas

    def _referenced(self) -> dict[str, Schema]:
        schemas = _with_references(self._responses.values(), "")
        if self._api.closed_responses:
            for name in schemas.keys() - {_named(self._api.error).name}:
                schemas[name]["additionalProperties"] = False
        prefix = self._api.body_prefix
        for name, schema in _with_references(self._requests.values(), prefix).items():
            schemas[prefix + name] = {**schema, "title": prefix + name}  # generators name classes by title
        return schemas


def _named(content: type | Named) -> Named:
    return content if isinstance(content, Named) else Named(content.__name__, content)


def _with_references(contents: Iterable[Named], prefix: str) -> dict[str, Schema]:
    """A schema for each content, and for each type that they nest."""
    literals: dict[str, Schema] = {}
    types: list[type] = []
    for content in contents:
        if isinstance(content.source, dict):
            literals[content.name] = dict(content.source)
        else:
            types.append(content.source)
    _, derived = msgspec.json.schema_components(types, ref_template=f"#/components/schemas/{prefix}{{name}}")
    return derived | literals


def _serve(apis: Iterable[Api[Any]], call: Call) -> None:
    call.answer(document(apis))


API: Final = Api(
    error=REFUSAL,
    errors=(403, 421),
    inline_schemas=True,
    endpoints=[
        Endpoint(
            "GET",
            "openapi.json",
            _serve,
            summary="This document",
            response=Named("OpenApi", {"type": "object", "required": ["openapi", "info", "paths"]}),
            access=needs(),
        )
    ],
)
"""Its owner is the list of mounted services."""
