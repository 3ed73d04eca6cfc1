"""The local fleet's front end: the role-play example, plus routes that call the back-end services through the sidecar."""

import argparse
import json
import logging
import os
from collections.abc import AsyncGenerator, AsyncIterator
from dataclasses import replace
from typing import Final

import aiohttp
from aiohttp import web
from pilotfish_roleplay.models import OpenAiModel, Prompt
from pilotfish_roleplay.server import create_app
from pilotfish_roleplay.services import SERVICES

from agent.runtime.http_client import client_session

HTTP: Final = web.AppKey("http", aiohttp.ClientSession)
TIMEOUT: Final = aiohttp.ClientTimeout(total=10)


class RemoteScript(OpenAiModel):
    """Calls the scripted model servers. They also need the player's name and the attempt, which a further message carries."""

    def reply(self, prompt: Prompt) -> AsyncGenerator[str]:
        details = {"role": "user", "content": json.dumps({"player": prompt.player, "attempt": prompt.attempt})}
        return super().reply(replace(prompt, messages=[*prompt.messages, details]))


async def call_service(request: web.Request) -> web.Response:
    url = f"http://{request.match_info['service']}/{request.match_info['path']}"
    headers = {"X-Player": request.headers.get("X-Player", "guest")}
    try:
        async with request.app[HTTP].get(url, headers=headers, proxy=os.environ["ROLEPLAY_SIDECAR_PROXY"]) as response:
            return web.Response(status=response.status, body=await response.read(), content_type=response.content_type)
    except (aiohttp.ClientError, TimeoutError) as error:
        raise web.HTTPBadGateway(text=f"{url}: {error!r}") from None


def create_tavern(is_scripted: bool) -> web.Application:
    async def connect(app: web.Application) -> AsyncIterator[None]:
        async with client_session(TIMEOUT) as app[HTTP]:
            if is_scripted:
                app[SERVICES].model = RemoteScript(app[HTTP], os.environ)
            yield

    app = create_app(os.environ)
    app.cleanup_ctx.append(connect)
    app.router.add_get(r"/{service:shop|carts|lore|portraits}/{path:[\w/.-]+}", call_service)
    return app


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--port", type=int, required=True)
    parser.add_argument("--scripted", action="store_true", help="$ROLEPLAY_MODEL_URL leads to the demo's scripted model servers")
    options = parser.parse_args()
    logging.basicConfig(level=logging.WARNING)
    web.run_app(create_tavern(options.scripted), host="127.0.0.1", port=options.port, shutdown_timeout=0.2, access_log=None)
