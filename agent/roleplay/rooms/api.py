"""Room routes on the application API, whose callers are trusted."""

import math
import re
import time
from collections.abc import Iterator
from functools import partial
from typing import Annotated, Final, TypedDict

import msgspec
from msgspec import Meta

from agent.core.access import RequiredGrant
from agent.core.schema import ForBrowsers, Named
from agent.core.units import Count
from agent.documents.yjs.versions import SUFFIX
from agent.roleplay.rooms.connection import RoomConnection
from agent.roleplay.rooms.hub import RoomHub
from agent.roleplay.rooms.tokens import Access, Grant, issue
from agent.runtime.api.bodies import Body
from agent.runtime.api.call import Call
from agent.runtime.api.declaration import Api, Endpoint
from agent.runtime.api.errors import ApiError, bad
from agent.runtime.api.openapi import REFUSAL
from agent.runtime.api.plan import duration
from agent.runtime.api.user_request import UserRequest
from agent.runtime.api.websocket import wants_websocket

NAME_BYTES_MAX: Final = 200
USER_BYTES_MAX: Final = 512
_UNPRINTABLE: Final = re.compile(r"[\x00-\x1f\x7f-\x9f\ud800-\udfff]")
TOKEN_TTL_MAX_S: Final = 7 * 86_400.0


class TokenRequest(Body):
    room: ForBrowsers[str]
    access: ForBrowsers[Access]
    ttl: ForBrowsers[str | float] = "1h"
    user: ForBrowsers[str | None] = None
    issued_at: Annotated[float, Meta(gt=0)] = math.inf
    """Backdates the token, so that the removals and erasures since then revoke it."""


class RoomToken(TypedDict):
    token: str
    expires_at: Count


_TOKEN_REQUEST: Final = msgspec.json.Decoder(TokenRequest)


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


def sign(secret: str, request: TokenRequest) -> RoomToken:
    """`secret` is empty without a browser listener. Raises ApiError."""
    if not secret:
        raise ApiError(400, "bad_request", "room tokens need `rooms.browser` in the agent's configuration", "no")
    expires_at = math.ceil(time.time() + duration("ttl", request.ttl, TOKEN_TTL_MAX_S))
    user = "" if request.user is None else checked_name(request.user, "user")
    grant = Grant(checked_room(request.room), request.access, expires_at, user, min(request.issued_at, time.time()))
    return RoomToken(token=issue(grant, secret), expires_at=expires_at)


def _issue_token(hub: RoomHub, call: Call) -> None:
    call.answer(sign(hub.config.signing_secret, call.read_body(_TOKEN_REQUEST)))


def _join_access(call: Call) -> Iterator[RequiredGrant]:
    yield RequiredGrant("rooms", "write", call.plan.name)


def _token_access(call: Call) -> Iterator[RequiredGrant]:
    """A caller can delegate only what it may do itself."""
    yield RequiredGrant("rooms")
    request = call.read_body(_TOKEN_REQUEST)
    yield RequiredGrant("rooms", request.access, request.room.encode())


def _token_for_user(request: UserRequest) -> None:
    """The room token names the user, and has the user token's dates: a removed user cannot obtain a newer one."""
    request.require("room", request.grant.rooms, request.field("room"), write=request.field("access") != "read")
    try:
        ttl = msgspec.json.decode(request.fields.get("ttl", b'"1h"'), type=str | float)
    except msgspec.MsgspecError, ValueError:
        raise bad("ttl", "another type", "a duration") from None
    wanted_s = duration("ttl", ttl, math.inf)
    remaining_s = max(request.token.expires_at - time.time() - 1, 0.0)
    request.fields["ttl"] = min(wanted_s, remaining_s)
    request.set_field_to_user("user")
    request.fields["issued_at"] = request.token.issued_at


API: Final = Api(
    error=REFUSAL,
    errors=(400,),
    path_parameters={"name": "The room"},
    inline_schemas=True,
    endpoints=[
        Endpoint(
            "GET",
            "rooms/{name}",
            _connect,
            summary="Join a room with the y-websocket protocol",
            access=_join_access,
            whole_path=True,
            endless=True,
            other_responses={101: "WebSocket"},
            operation_id="join_room",
        ),
        Endpoint(
            "POST",
            "room-tokens",
            _issue_token,
            summary="Issue a token for the browser listener",
            body=Named("RoomTokenRequest", TokenRequest),
            response=RoomToken,
            access=_token_access,
            browser=_token_for_user,
            operation_id="issue_room_token",
        ),
    ],
)
"""Its owner is the hub."""
