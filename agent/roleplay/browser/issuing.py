"""Lets an agent that has no signing secret obtain its application's user tokens and room tokens from a data agent."""

import asyncio
from functools import partial
from typing import Any, Final, Literal

from msgspec import Struct
from msgspec.json import decode, encode

from agent.documents.interface.owners import Forwarder, Operation
from agent.roleplay.browser import api as user_tokens
from agent.roleplay.rooms import api as rooms
from agent.roleplay.rooms.hub import RoomHub
from agent.runtime.api import wire
from agent.runtime.api.call import Call
from agent.runtime.api.declaration import Endpoint
from agent.runtime.api.tasks import RequestTasks
from agent.runtime.log import Logger

_ENDPOINTS: Final[list[Endpoint[Any]]] = [*user_tokens.API.endpoints, *rooms.API.endpoints]
TOKEN_ENDPOINTS: Final = {endpoint.path: endpoint for endpoint in _ENDPOINTS if endpoint.path.endswith("-tokens")}


class TokenOrder(Struct, frozen=True, array_like=True):
    path: Literal["user-tokens", "room-tokens"]
    body: bytes


_ISSUE: Final = Operation("tokens.issue", TokenOrder, bytes)


def serve_orders(forwarder: Forwarder, secret: str) -> None:
    """`secret` is empty without a browser listener."""
    forwarder.handle(_ISSUE, partial(_issue_here, secret))


async def _issue_here(secret: str, order: TokenOrder, peer: str) -> bytes:
    if order.path == "user-tokens":
        return encode(await user_tokens.sign(secret, decode(order.body, type=user_tokens.UserTokenRequest), 0.0))
    return encode(rooms.sign(secret, decode(order.body, type=rooms.TokenRequest)))


class RemoteIssuer:
    """Sends the requests for tokens to a data agent, which checks this workload's grants."""

    def __init__(self, forwarder: Forwarder, hub: RoomHub, log: Logger) -> None:
        self._forwarder = forwarder
        self._hub = hub
        self._tasks = RequestTasks(log)

    async def sign(self, request: user_tokens.UserTokenRequest, timeout_s: float) -> user_tokens.UserToken:
        response = await self._order(TokenOrder("user-tokens", encode(request)), timeout_s)
        return decode(response, type=user_tokens.UserToken)

    def serve_rooms(self, endpoint: Endpoint[Any], call: Call) -> None:
        """Dispatches the routes of `rooms.API`."""
        if endpoint.path in TOKEN_ENDPOINTS:
            self._tasks.start(call, partial(self._answer_room_token, call), is_read=True, ends_with_client=True)
        else:
            endpoint.handler(self._hub, call)

    async def _answer_room_token(self, call: Call) -> None:
        call.reply(200, wire.JSON, await self._order(TokenOrder("room-tokens", call.body), call.plan.timeout_s))

    async def _order(self, order: TokenOrder, timeout_s: float) -> bytes:
        deadline = asyncio.get_running_loop().time() + timeout_s
        return await self._forwarder.call(self._forwarder.home(), _ISSUE, order, deadline)
