"""An aiohttp runner that closes connections that never send a request.

By default aiohttp waits forever for the first request, so idle connections to an admin port could exhaust the process's file
descriptors.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from typing import Any, Final

from aiohttp import web

SILENT_S: Final = 10.0
"""Time from connecting to the end of the first request head. Enforcement may be up to 50% late."""
KEEP_ALIVE_S: Final = 75.0


def make_runner(app: web.Application, silent_s: float = SILENT_S, **options: Any) -> web.AppRunner:
    """Create a `web.AppRunner` for an application that has not been started."""
    runner = web.AppRunner(app, access_log=None, keepalive_timeout=KEEP_ALIVE_S, **options)
    active: set[Any] = set()

    @web.middleware
    async def mark_active(request: web.Request, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]) -> web.StreamResponse:
        active.add(request.protocol)
        return await handler(request)

    async def watch() -> None:
        seen: dict[Any, int] = {}
        while True:
            await asyncio.sleep(silent_s / 2)
            connections = runner.server.connections if runner.server is not None else []
            active.intersection_update(connections)
            seen = {one: seen.get(one, 0) + 1 for one in connections if one not in active}
            for one, looks in seen.items():
                if looks > 2:
                    one.force_close()

    async def watched(_: web.Application) -> AsyncIterator[None]:
        task = asyncio.get_running_loop().create_task(watch())
        yield
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task

    app.middlewares.insert(0, mark_active)
    app.cleanup_ctx.append(watched)
    return runner
