"""Admin handlers under `/prefetch`: statistics, training samples and model upload."""

import asyncio
from functools import partial
from typing import Final

import msgspec
from aiohttp import web

from agent.admin.api import AdminApi, error_response
from agent.cache.prefetch.status import PrefetchModel, PrefetchSamples, PrefetchStatus
from agent.core.schema import Named
from agent.features.objects.spec import OBJECTS
from agent.features.prefetch.metrics import OBJECTS_LABEL
from agent.features.prefetch.spec import PREFETCHER
from agent.runtime.routes import Route

MODEL_BYTES_MAX: Final = 4 * 1024 * 1024
ROWS_AT_ONCE: Final = 250
"""Encoding this many rows takes about half a millisecond."""
_encode: Final = msgspec.json.Encoder().encode
_STATS: Final = Named("Prefetch", dict[str, PrefetchStatus])
_service_route: Final = partial(Route, errors=(400,), parameters={"service": "a service with prefetching enabled"}, required=("service",))


class PrefetchApi(AdminApi):
    allows_head = True

    @Route("GET", "/prefetch", "viewer", "Prefetch statistics by service; `objects:` is the object cache", _STATS)
    async def stats(self, request: web.Request) -> web.StreamResponse:
        prefetcher = self.agent.get(PREFETCHER)
        found = prefetcher.status_json() if prefetcher is not None else {}
        if (objects := self.agent.get(OBJECTS)) is not None and objects.ahead is not None:
            found[OBJECTS_LABEL] = objects.ahead.status_json()
        return web.json_response(found)

    @_service_route(
        "GET",
        "/prefetch/samples",
        "admin",
        "Prediction outcomes, as training rows for a ranker (python -m agent.ml.prefetch --rows)",
        PrefetchSamples,
    )
    async def samples(self, request: web.Request) -> web.StreamResponse:
        from agent.cache.prefetch.samples import FEATURES

        service = request.query.get("service", "")
        prefetcher = self.agent.get(PREFETCHER)
        if prefetcher is None or service not in prefetcher.services:
            known = ", ".join(sorted(prefetcher.services)) if prefetcher is not None else ""
            return error_response(f"service: found {service!r}, expected one with prefetch enabled ({known or 'there is none'})")
        # Encode in batches: 10,000 rows at once would block all requests for 100 ms.
        response = web.StreamResponse(headers={"Content-Type": "application/json; charset=utf-8"})
        await response.prepare(request)
        await response.write(_encode(PrefetchSamples(service=service, features=list(FEATURES), rows=[])).removesuffix(b"]}"))
        rows, separator = prefetcher.samples(service), b""
        for at in range(0, len(rows), ROWS_AT_ONCE):
            await response.write(separator + _encode(rows[at : at + ROWS_AT_ONCE])[1:-1])
            separator = b","
            await asyncio.sleep(0)
        await response.write(b"]}")
        return response

    @_service_route(
        "POST",
        "/prefetch/model",
        "admin",
        "Install a ranker (used by python -m agent.ml.prefetch --watch); null reports that training brought no improvement",
        PrefetchModel,
    )
    async def model(self, request: web.Request) -> web.StreamResponse:
        from agent.cache.prefetch.model import parse
        from agent.core.models.forest import ModelError

        service = request.query.get("service", "")
        prefetcher = self.agent.get(PREFETCHER)
        if prefetcher is None or service not in prefetcher.services:
            return error_response(f"service: found {service!r}, expected one with prefetch enabled")
        data = bytearray()
        async for chunk in request.content.iter_any():
            data += chunk
            if len(data) > MODEL_BYTES_MAX:
                return error_response(f"body: found more than {MODEL_BYTES_MAX} bytes, expected a ranker")
        try:
            forest = parse(bytes(data)) if bytes(data).strip() not in (b"", b"null") else None
        except ModelError as error:
            return error_response(f"body: no ranker: {error}")
        prefetcher.trained(service, forest)
        return web.json_response(PrefetchModel(service=service, ranker=prefetcher.services[service].ranker))
