"""The application behind the agents: cacheable lore, a streaming model and an OTLP sink."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from aiohttp import web

from tests.harness.completions import event

TOKEN = b'data: {"token": "dragon"}\n\n'
TOKENS = 100
TOKEN_INTERVAL_S = 0.02
LORE_BYTES = 1024


async def _lore(request: web.Request) -> web.Response:
    return web.Response(body=bytes(int(request.query.get("bytes", LORE_BYTES))), headers={"Cache-Control": "max-age=3600"})


async def _generate(request: web.Request) -> web.StreamResponse:
    await request.read()
    response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
    await response.prepare(request)
    for _ in range(TOKENS):
        await response.write(TOKEN)
        await asyncio.sleep(TOKEN_INTERVAL_S)
    return response


def reply_to(messages: list[dict[str, str]]) -> str:
    """Differs for each turn of a chat."""
    number = sum(message["role"] == "user" for message in messages)
    return f"Room {number} is free tonight, and the stew is still warm."


async def _complete(request: web.Request) -> web.StreamResponse:
    body = await request.json()
    response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
    await response.prepare(request)
    await response.write(event(choices=[{"index": 0, "delta": {"content": reply_to(body["messages"])}, "finish_reason": "stop"}]))
    await response.write_eof(b"data: [DONE]\n\n")
    return response


async def _traces(request: web.Request) -> web.Response:
    await request.read()
    return web.Response()


@asynccontextmanager
async def serve(port: int) -> AsyncIterator[None]:
    app = web.Application()
    app.add_routes([web.get("/lore/{key}", _lore), web.post("/generate", _generate), web.post("/v1/traces", _traces)])
    app.add_routes([web.post("/v1/chat/completions", _complete)])
    runner = web.AppRunner(app, access_log=None)
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", port).start()
        yield
    finally:
        await runner.cleanup()
