"""One WebSocket per tab. It pushes the state of the shared room, and the status."""

import asyncio
import logging
from typing import Any, Final

from aiohttp import web

from pilotfish import SidecarError
from pilotfish.room import Room

from .accounts import Account
from .services import REFRESH_S, SERVICES, Services

ROOM: Final = "tavern"
TUNES: Final = ("Nothing", "A reel", "A ballad", "A lament")
UNAUTHORIZED: Final = 4401
AUTHENTICATE_S: Final = 10.0
_log: Final = logging.getLogger(__name__)


async def serve(request: web.Request) -> web.WebSocketResponse:
    """The tab sends its token, and then the name of a tune whenever the player picks one."""
    services, socket = request.app[SERVICES], web.WebSocketResponse(max_msg_size=1024, heartbeat=30)
    await socket.prepare(request)
    try:
        first = await socket.receive(AUTHENTICATE_S)
        if account := await services.accounts.authenticate(str(first.data)):
            await _play(socket, services, account)
        else:
            await socket.close(code=UNAUTHORIZED)
    except* (SidecarError, ConnectionError, TimeoutError) as failures:
        _log.warning("closing the tab's connection, which it will reopen: %r", failures.exceptions[0])
    return socket


async def _play(socket: web.WebSocketResponse, services: Services, account: Account) -> None:
    async with services.sidecar.rooms.join(ROOM) as room, asyncio.TaskGroup() as group:
        room.set_presence({"id": account.id, "name": account.name})  # presence is not stored
        senders = [
            group.create_task(_send_room(socket, room, account)),
            group.create_task(_send_overview(socket, services, account)),
            group.create_task(_close_when_erased(socket, services, account)),
        ]
        async for message in socket:
            if message.data in TUNES:
                room.set("scene", "tune", message.data)
        for sender in senders:
            sender.cancel()


def _tagged(name: str, account_id: str) -> str:
    """Anyone can take any name, so the end of the account's ID tells players apart, as in the page's messages."""
    return f"{name} #{account_id[-4:]}"


async def _send_room(socket: web.WebSocketResponse, room: Room, account: Account) -> None:
    async for _ in room.changes():
        others = [state for state in room.presence().values() if state.get("name") and state.get("id") != account.id]
        tagged = {_tagged(state["name"], str(state.get("id"))) for state in others}
        players = [_tagged(f"{account.name} (you)", account.id), *sorted(tagged)]
        await socket.send_json({"room": {"players": players, "tunes": TUNES, "tune": room.map("scene").get("tune", TUNES[0])}})


async def _send_overview(socket: web.WebSocketResponse, services: Services, account: Account) -> None:
    sent: dict[str, Any] = {}
    while True:
        if (overview := await services.overview(account)) != sent:
            await socket.send_json(sent := overview)
        await asyncio.sleep(REFRESH_S)


async def _close_when_erased(socket: web.WebSocketResponse, services: Services, account: Account) -> None:
    await services.accounts.wait_erased(account)
    await socket.close(code=UNAUTHORIZED)
