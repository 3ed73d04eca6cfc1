"""The HTTP API that the page calls. Every route but the first needs `Authorization: Bearer TOKEN`."""

import json
import logging
from contextlib import aclosing, suppress
from dataclasses import asdict
from typing import Any, Final

from aiohttp import web

from pilotfish import SidecarError

from .accounts import Account
from .chat import PERSONA, Chat
from .models import ModelError
from .services import SERVICES
from .shop import PRICES

NAME_LENGTH_MAX: Final = 30
MESSAGE_LENGTH_MAX: Final = 2000
ID_LENGTH_MAX: Final = 200
MEMORIES_SHOWN: Final = 5
SYNC_WAIT_S: Final = 3.0
_MESSAGES: Final = "/api/{conversation:common|private}/messages"
_log: Final = logging.getLogger(__name__)
routes: Final = web.RouteTableDef()


async def _account(request: web.Request) -> Account:
    account = await request.app[SERVICES].accounts.authenticate(request.headers.get("Authorization", "").removeprefix("Bearer "))
    if account is None:
        raise web.HTTPUnauthorized(text="This account does not exist.")
    return account


async def _chat(request: web.Request) -> Chat:
    return Chat(request.app[SERVICES].sidecar, await _account(request), request.match_info["conversation"] == "private")


async def _text(request: web.Request, name: str, length_max: int) -> str:
    """A field of the JSON body."""
    with suppress(ValueError, TypeError, KeyError, AttributeError, RecursionError):
        text: str = (await request.json())[name].strip()
        if text.encode() and len(text) <= length_max:
            return text
    raise web.HTTPBadRequest(text=f"Expected `{name}`, with 1 to {length_max} characters.")


@routes.post("/api/account")
async def sign_up(request: web.Request) -> web.Response:
    services, name = request.app[SERVICES], await _text(request, "name", NAME_LENGTH_MAX)
    return web.json_response({"token": await services.accounts.sign_up(name)})


@routes.get("/api/account")
async def show_account(request: web.Request) -> web.Response:
    account = await _account(request)
    memories = await request.app[SERVICES].sidecar.persona(PERSONA).recall(MEMORIES_SHOWN, user=account.id)
    return web.json_response(
        {**asdict(account), "prices": PRICES, "memories": [{"id": one.id, "content": one.content} for one in memories]}
    )


@routes.get("/api/account/export")
async def export_account(request: web.Request) -> web.Response:
    account = await _account(request)
    return web.json_response(asdict(await request.app[SERVICES].sidecar.documents.export(account.id, wait_s=SYNC_WAIT_S)))


@routes.delete("/api/account")
async def erase_account(request: web.Request) -> web.Response:
    account = await _account(request)
    return web.json_response(asdict(await request.app[SERVICES].sidecar.documents.erase(account.id, wait_s=SYNC_WAIT_S)))


@routes.post("/api/purchases")
async def buy(request: web.Request) -> web.Response:
    services, account = request.app[SERVICES], await _account(request)
    await services.shop.buy(account, await _text(request, "item", ID_LENGTH_MAX))
    return web.json_response({})


@routes.delete("/api/memories/{id}")
async def forget(request: web.Request) -> web.Response:
    account, memory_id = await _account(request), request.match_info["id"]
    if not memory_id.startswith(f"{account.id}/"):
        raise web.HTTPNotFound(text="That memory is not about you.")
    await request.app[SERVICES].sidecar.persona(PERSONA).forget(memory_id)
    return web.json_response({})


@routes.get(_MESSAGES)
async def history(request: web.Request) -> web.Response:
    chat = await _chat(request)
    return web.json_response(await chat.page(request.query.get("before", "")))


@routes.post(_MESSAGES)
async def say(request: web.Request) -> web.Response:
    chat = await _chat(request)
    return web.json_response({"id": await chat.say(await _text(request, "content", MESSAGE_LENGTH_MAX))})


@routes.put(_MESSAGES + "/{id}")
async def edit(request: web.Request) -> web.Response:
    chat = await _chat(request)
    await chat.edit(request.match_info["id"], await _text(request, "content", MESSAGE_LENGTH_MAX))
    return web.json_response({})


@routes.put(_MESSAGES + "/{id}/selected")
async def select(request: web.Request) -> web.Response:
    chat = await _chat(request)
    await chat.select(request.match_info["id"], await _text(request, "alternative", ID_LENGTH_MAX))
    return web.json_response({})


@routes.delete(_MESSAGES + "/{id}")
async def delete(request: web.Request) -> web.Response:
    chat = await _chat(request)
    await chat.delete(request.match_info["id"])
    return web.json_response({})


@routes.post(_MESSAGES + "/{id}/replies")
async def reply(request: web.Request) -> web.StreamResponse:
    """One JSON object per line: each piece as `text`, and then `done` or `error`."""
    chat, message_id = await _chat(request), request.match_info["id"]
    prompt = await chat.prompt(message_id)
    response = web.StreamResponse(headers={"Content-Type": "application/x-ndjson", "Cache-Control": "no-store"})

    async def send(**fields: Any) -> None:
        with suppress(ConnectionError):  # a player who leaves finds the reply later
            await response.write(json.dumps(fields).encode() + b"\n")

    await response.prepare(request)
    try:
        async with aclosing(chat.reply(message_id, prompt, request.app[SERVICES].model)) as pieces:
            async for piece in pieces:
                await send(text=piece)
        await send(done=True)
    except (ModelError, SidecarError) as error:
        _log.warning("no reply: %s", error)
        await send(error="The innkeeper lost the thread. Ask again.")
    return response
