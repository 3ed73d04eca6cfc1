"""Room routes on the application API, whose callers are trusted."""

import math
import re
import time
from functools import partial
from typing import Annotated, Any, Final, TypedDict

import msgspec
from msgspec import Meta

from agent.core.schema import operation, request_schema, response_schemas
from agent.core.units import Count
from agent.core.yjs.versions import SUFFIX
from agent.rooms.connection import RoomConnection
from agent.rooms.hub import RoomHub
from agent.rooms.tokens import Access, Grant, issue
from agent.runtime.api.bodies import Body
from agent.runtime.api.call import Call
from agent.runtime.api.errors import ApiError, bad
from agent.runtime.api.plan import duration
from agent.runtime.api.router import ALL, ONE
from agent.runtime.api.server import ApiServer
from agent.runtime.api.websocket import wants_websocket

NAME_BYTES_MAX: Final = 200
USER_BYTES_MAX: Final = 512
_UNPRINTABLE: Final = re.compile(r"[\x00-\x1f\x7f-\x9f\ud800-\udfff]")
TOKEN_TTL_MAX_S: Final = 7 * 86_400.0


class TokenRequest(Body):
    room: str
    access: Access
    ttl: str | float = "1h"
    user: str | None = None
    issued_at: Annotated[float, Meta(gt=0)] = math.inf
    """Backdates the token, so that the removals and erasures since then revoke it."""


class RoomToken(TypedDict):
    token: str
    expires_at: Count


_TOKEN_REQUEST: Final = msgspec.json.Decoder(TokenRequest)


def register(server: ApiServer, hub: RoomHub) -> None:
    server.router.add("GET", "rooms", ONE, _connect, hub, whole_path=True, endless=True)
    server.router.add("POST", "room-tokens", ALL, _issue_token, hub)
    server.documents.append(_openapi)


def requested_room(call: Call) -> str:
    """The room that a WebSocket handshake names. Raises ApiError."""
    if not wants_websocket(call.plan.sender.head):
        raise ApiError(400, "bad_request", "a room is a WebSocket: connect with y-websocket or the SDK's rooms.join", "no")
    return checked_room(call.plan.name.decode(errors="surrogateescape"))


def checked_name(name: str, what: str) -> str:
    bytes_max = USER_BYTES_MAX if what == "user" else NAME_BYTES_MAX
    if _UNPRINTABLE.search(name) or not 0 < len(name.encode()) <= bytes_max:
        raise bad(what, name, f"1 to {bytes_max} bytes of printable UTF-8")
    return name


def checked_room(name: str) -> str:
    if SUFFIX in name:
        raise bad("room", name, f"a name without {SUFFIX}")
    return checked_name(name, "room")


def _connect(hub: RoomHub, call: Call) -> None:
    call.become(RoomConnection(call, hub, partial(Grant, requested_room(call))))


def _issue_token(hub: RoomHub, call: Call) -> None:
    if hub.config.browser is None:
        raise ApiError(400, "bad_request", "room tokens need `rooms.browser` in the agent's configuration", "no")
    request = call.read_body(_TOKEN_REQUEST)
    expires_at = math.ceil(time.time() + duration("ttl", request.ttl, TOKEN_TTL_MAX_S))
    user = "" if request.user is None else checked_name(request.user, "user")
    token = issue(
        Grant(checked_room(request.room), request.access, expires_at, user, min(request.issued_at, time.time())),
        hub.config.browser.secrets[0],
    )
    call.answer(RoomToken(token=token, expires_at=expires_at))


def _openapi() -> dict[str, Any]:
    connect = operation("Join a room with the y-websocket protocol", {400: "Refusal"}, path={"name": "The room"})
    connect["responses"]["101"] = {"description": "WebSocket"}
    token = operation("Issue a token for the browser listener", {200: "RoomToken", 400: "Refusal"}, body="RoomTokenRequest")
    return {
        "paths": {
            "/v1/rooms/{name}": {"get": {**connect, "operationId": "join_room"}},
            "/v1/room-tokens": {"post": {**token, "operationId": "issue_room_token"}},
        },
        "components": {"schemas": {"RoomTokenRequest": request_schema(TokenRequest), **response_schemas(RoomToken)}},
    }
