"""Connects each browser tab to the shared room. The app has no login: add yours in `play`."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Final

from aiohttp import web

from pilotfish import AsyncSidecar, SidecarError
from pilotfish.room import Room

from .innkeeper import NAME, Innkeeper

UI: Final = Path(__file__).with_name("ui")
SIDECAR: Final = web.AppKey("sidecar", AsyncSidecar)
LINES_SHOWN: Final = 200
REFRESH_S: Final = 1.0


def create_app() -> web.Application:
    app = web.Application()
    app.cleanup_ctx.append(connect_sidecar)
    app.add_routes([web.get("/", index), web.get("/play", play), web.static("/ui", UI)])
    return app


async def connect_sidecar(app: web.Application) -> AsyncIterator[None]:
    async with AsyncSidecar() as sidecar:
        app[SIDECAR] = sidecar
        yield


async def index(request: web.Request) -> web.FileResponse:
    return web.FileResponse(UI / "index.html", headers={"Content-Security-Policy": "default-src 'self'; img-src data:"})


async def play(request: web.Request) -> web.WebSocketResponse:
    if request.headers.get("Origin", "").partition("://")[2] != request.host:
        raise web.HTTPForbidden(text="only this app's page may connect")
    player = request.query.get("player", "")[:30] or "Traveller"
    sidecar = request.app[SIDECAR]
    innkeeper = Innkeeper(sidecar)
    socket = web.WebSocketResponse(max_msg_size=4096, heartbeat=30)
    await socket.prepare(request)
    try:
        async with sidecar.rooms.join("tavern") as room, asyncio.TaskGroup() as group:
            room.set_presence({"name": player})
            senders = group.create_task(send_story(socket, room)), group.create_task(send_status(socket, sidecar, innkeeper))
            async for message in socket:
                if message.type is web.WSMsgType.TEXT:
                    room.append("story", {"author": player, "text": message.data})
                    room.append("story", {"author": NAME, "text": await innkeeper.reply(player, message.data), "persona": True})
            for sender in senders:
                sender.cancel()
    except* (SidecarError, ConnectionError) as failures:
        request.app.logger.warning("closing the tab's connection, which it will reopen: %r", failures.exceptions[0])
    return socket


async def send_story(socket: web.WebSocketResponse, room: Room) -> None:
    async for _ in room.changes():
        await socket.send_json({"story": room.array("story")[-LINES_SHOWN:], "others": list(room.presence().values())})


async def send_status(socket: web.WebSocketResponse, sidecar: AsyncSidecar, innkeeper: Innkeeper) -> None:
    while True:
        await socket.send_json({"replication": (await sidecar.agent_status())["documents"], **await innkeeper.describe()})
        await asyncio.sleep(REFRESH_S)
