"""The local fleet's services without a sidecar, in one process: payments, lore, portraits and the scripted model's servers."""

import argparse
import asyncio
import json
import random
import time
from contextlib import suppress
from typing import Any, Final

from aiohttp import web
from pilotfish_roleplay.models import Prompt, ScriptedModel

from agent.tools.demo.faults import SLOW_S, Fault

HOST: Final = "127.0.0.1"
FIRST_TOKEN_S: Final = (0.05, 0.15)
"""The model servers differ in speed, which the agents' balancer has to learn."""


async def _work(mean_s: float) -> None:
    await asyncio.sleep(mean_s * random.uniform(0.8, 1.2))


def payments() -> web.Application:
    """Every caller gets the same uncached rates, which earns the service cache advice."""
    slow = Fault("/slow")

    async def rates(request: web.Request) -> web.Response:
        await _work(0.04 + SLOW_S * slow.active)
        return web.json_response({"silver": 10, "copper": 100})

    app = web.Application()
    app.add_routes([web.get("/rates", rates), *slow.routes])
    return app


def pages(delay_s: float, cache_control: str) -> web.Application:
    async def page(request: web.Request) -> web.Response:
        await _work(delay_s)
        return web.json_response({"path": request.path, "at": time.time()}, headers={"Cache-Control": cache_control})

    app = web.Application()
    app.router.add_get("/{path:.*}", page)
    return app


def _prompt(messages: list[dict[str, Any]]) -> Prompt:
    """The last message has the details from `tavern`, or a chat client's text."""
    *earlier, last = messages
    if last["content"].startswith("{"):
        return Prompt(messages=earlier, **json.loads(last["content"]))
    return Prompt("traveller", [*earlier, {**last, "role": "user"}], attempt=0)


def model_server(first_token_s: float) -> web.Application:
    """Streams the role-play example's script as chat completions."""

    async def complete(request: web.Request) -> web.StreamResponse:
        try:
            prompt = _prompt((await request.json())["messages"])
        except ValueError, LookupError, TypeError, AttributeError:
            raise web.HTTPBadRequest(text="this scripted model expects a last message with text") from None
        await _work(first_token_s)
        response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})

        async def send(**choice: Any) -> None:
            await response.write(f"data: {json.dumps({'choices': [{'index': 0, **choice}]})}\n\n".encode())

        with suppress(ConnectionError):
            await response.prepare(request)
            async for word in ScriptedModel().reply(prompt):
                await send(delta={"content": word})
            await send(delta={}, finish_reason="stop")
            await response.write(b"data: [DONE]\n\n")
        return response

    app = web.Application()
    app.router.add_post("/v1/chat/completions", complete)
    return app


async def serve(options: argparse.Namespace) -> None:
    apps = {port: model_server(delay_s) for port, delay_s in zip(options.llm, FIRST_TOKEN_S, strict=True)}
    apps |= {port: pages(0.03, "no-store") for port in options.portraits}
    apps |= {options.lore: pages(0.06, "public, max-age=10"), options.port: payments()}  # the last port signals readiness
    for port, app in apps.items():
        runner = web.AppRunner(app, access_log=None)
        await runner.setup()
        await web.TCPSite(runner, HOST, port).start()
    await asyncio.Event().wait()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--port", type=int, required=True, help="of payments")
    parser.add_argument("--lore", type=int, required=True)
    parser.add_argument("--portraits", type=int, nargs=2, required=True)
    parser.add_argument("--llm", type=int, nargs=2, required=True)
    asyncio.run(serve(parser.parse_args()))
