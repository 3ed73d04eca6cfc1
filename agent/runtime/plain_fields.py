"""Adds the plain names of renamed fields to the JSON responses of an aiohttp server."""

import json

from aiohttp import web
from aiohttp.typedefs import Handler, Middleware

from agent.core.former_names import Fields, add_plain_fields


def plain_fields(fields: Fields) -> Middleware:
    @web.middleware
    async def middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
        response, resource = await handler(request), request.match_info.route.resource
        renamed = fields.get(resource.canonical) if resource is not None else None
        if renamed and isinstance(response, web.Response) and response.content_type == "application/json":
            if isinstance(response.body, bytes) and response.body:
                add_plain_fields(value := json.loads(response.body), renamed)
                response.body = json.dumps(value).encode()
                response.headers.popall("Content-Length", None)
        return response

    return middleware
