"""An aiohttp runner that bounds what clients can hold before they have sent a request.

By default aiohttp waits forever for the first request, and limits each header but not their total. Connections to an admin port could
then exhaust the process's file descriptors or memory.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from ssl import SSLContext
from typing import Any, Final, cast

from aiohttp import web

from agent.core.host_port import host_and_port, join_address
from agent.runtime.tls.listener import TlsListener

SILENT_S: Final = 10.0
"""Time from connecting to the end of the first request head. Enforcement may be up to 50% late."""
KEEP_ALIVE_S: Final = 75.0
HEAD_BYTES_MAX: Final = 64 * 1024
HEADS_BYTES_MAX: Final = 4 * 1024 * 1024
"""Of a server's unfinished heads together. Beyond it, the connection that has waited longest is closed."""
_HEAD_END: Final = b"\r\n\r\n"
_TOO_LARGE: Final = b"HTTP/1.1 431 Request Header Fields Too Large\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"


class _UnfinishedHeads:
    def __init__(self) -> None:
        self._sizes: dict[asyncio.Transport, int] = {}
        self._total = 0

    def add(self, transport: asyncio.Transport, size: int) -> None:
        self._sizes[transport] = self._sizes.get(transport, 0) + size
        self._total += size
        if self._sizes[transport] > HEAD_BYTES_MAX:
            self._refuse(transport)
        while self._total > HEADS_BYTES_MAX:
            self._refuse(next(iter(self._sizes)))

    def forget(self, transport: asyncio.Transport) -> None:
        self._total -= self._sizes.pop(transport, 0)

    def _refuse(self, transport: asyncio.Transport) -> None:
        self.forget(transport)
        transport.write(_TOO_LARGE)
        transport.close()


class _HeadLimit(asyncio.Protocol):
    """Stands between a transport and aiohttp's protocol, and counts the bytes that arrive between requests."""

    def __init__(self, handler: web.RequestHandler, transport: asyncio.Transport, heads: _UnfinishedHeads) -> None:
        self.is_between_requests: Callable[[], bool] = lambda: True
        self._handler = handler
        self._transport = transport
        self._heads = heads
        self._tail = b""

    def data_received(self, data: bytes) -> None:
        if self.is_between_requests():
            recent = (self._tail + data).lstrip(b"\r\n")
            end = recent.find(_HEAD_END)
            self._heads.add(self._transport, len(data) if end < 0 else end)
            if self._transport.is_closing():
                return
            if end < 0:
                self._tail = recent[-len(_HEAD_END) :]
            else:
                self.on_request()
        self._handler.data_received(data)

    def on_request(self) -> None:
        self._tail = b""
        self._heads.forget(self._transport)
        self.is_between_requests = lambda: False

    def eof_received(self) -> None:
        self._handler.eof_received()

    def pause_writing(self) -> None:
        self._handler.pause_writing()

    def resume_writing(self) -> None:
        self._handler.resume_writing()

    def connection_lost(self, exc: Exception | None) -> None:
        self._heads.forget(self._transport)
        self._handler.connection_lost(exc)


class _Runner(web.AppRunner):
    async def _make_server(self) -> web.Server:
        server = await super()._make_server()
        register, heads = server.connection_made, _UnfinishedHeads()

        def limit_heads(handler: web.RequestHandler, transport: asyncio.Transport) -> None:
            register(handler, transport)
            transport.set_protocol(_HeadLimit(handler, transport, heads))

        server.connection_made = limit_heads  # type: ignore[method-assign]
        return server


@web.middleware
async def _track_request(request: web.Request, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]) -> web.StreamResponse:
    limit = request.transport.get_protocol() if request.transport is not None else None
    if not isinstance(limit, _HeadLimit):
        return await handler(request)
    limit.on_request()
    try:
        return await handler(request)
    finally:
        limit.is_between_requests = request.content.is_eof


@web.middleware
async def _ignore_departure(request: web.Request, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]) -> web.StreamResponse:
    """aiohttp would log a traceback for a client that has left before its streamed response."""
    try:
        return await handler(request)
    except ConnectionResetError:
        if request.transport is not None and not request.transport.is_closing():
            raise
        return web.Response(status=499)


def make_runner(app: web.Application, silent_s: float = SILENT_S, **options: Any) -> web.AppRunner:
    """Create a `web.AppRunner` for an application that has not been started."""
    runner = _Runner(app, access_log=None, keepalive_timeout=KEEP_ALIVE_S, **options)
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
    app.middlewares.insert(0, _track_request)
    app.middlewares.insert(0, _ignore_departure)
    app.cleanup_ctx.append(watched)
    return runner


class _TlsSite(web.BaseSite):
    def __init__(self, runner: web.AppRunner, listener: TlsListener) -> None:
        super().__init__(runner)
        self._listener = listener

    @property
    def name(self) -> str:
        return "https"

    async def start(self) -> None:
        await super().start()
        self._server = cast("asyncio.Server", self._listener)  # the runner reads its `sockets`

    async def stop(self) -> None:
        self._server = None
        await super().stop()
        await self._listener.stop()


async def listen(runner: web.AppRunner, address: str, context: SSLContext | None, *, reuse_port: bool = False) -> str:
    """Add a TCP listener to a runner that is set up, and return its bound address. Raises OSError."""
    assert runner.server is not None
    host, port = host_and_port(address)
    if context is None:
        earlier = len(runner.addresses)
        await web.TCPSite(runner, host, port, reuse_port=reuse_port).start()
        return join_address(*runner.addresses[earlier][:2])
    listener = TlsListener(context, runner.server)
    await listener.start(host, port, reuse_port=reuse_port)
    await _TlsSite(runner, listener).start()
    return join_address(*listener.sockets[0].getsockname()[:2])
