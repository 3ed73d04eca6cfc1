"""The listener for browsers. It serves rooms, checking each connection's Origin and token, and the routes that user tokens may call."""

from collections.abc import Callable
from functools import partial
from typing import Final

from agent.core.http.head import RequestHead
from agent.documents.interface.subjects import ErasedUsers
from agent.roleplay.rooms.api import requested_room
from agent.roleplay.rooms.config import RoomsBrowserConfig
from agent.roleplay.rooms.connection import RoomConnection
from agent.roleplay.rooms.hub import RoomHub
from agent.roleplay.rooms.interfaces import CloseCode, RoomError
from agent.roleplay.rooms.tokens import Grant, verify
from agent.runtime.api.call import Call
from agent.runtime.api.config import ApiConfig
from agent.runtime.api.errors import ApiError
from agent.runtime.api.guard import UserAudit, peer_of
from agent.runtime.api.router import ONE, Router
from agent.runtime.api.server import ApiServer

HANDSHAKE_S: Final = 10.0
CONNECTIONS_MAX: Final = 16_384
PIPELINE_MAX: Final = 4
"""Browsers do not pipeline requests."""


class BrowserListener(ApiServer):
    """Accepts browsers' connections to rooms and to their users' data.

    `check_head` may refuse a request before its body is read, by raising ApiError.
    """

    def __init__(self, config: RoomsBrowserConfig, hub: RoomHub, check_head: Callable[[RequestHead], None], erased: ErasedUsers) -> None:
        api = ApiConfig(listen=config.listen, connections_max=CONNECTIONS_MAX, body_bytes_max=config.body_bytes_max)
        super().__init__(api, PIPELINE_MAX, keep_alive_s=HANDSHAKE_S)
        self._check_head = check_head
        self.audit: UserAudit | None = None
        self._hub = hub
        self._erased = erased
        erased.listeners.append(self._on_erased)
        self._secrets = config.secrets
        self._origins = {origin.lower().encode() for origin in config.origins}
        self.router = Router()
        self.router.add("GET", "rooms", ONE, BrowserListener._connect, self, whole_path=True, endless=True)

    def _check_sender(self, head: RequestHead) -> None:
        """Any Host may name a public listener. `_authorize` checks the Origin."""
        self._check_head(head)

    def _connect(self, call: Call) -> None:
        origin, token = call.plan.sender.head.get(b"origin"), call.plan.parameters.get("token", b"")
        peer = "" if self.audit is None else peer_of(call)
        connection = RoomConnection(call, self._hub, partial(self._authorize, peer, requested_room(call), origin, token))
        call.plan = self.no_plan  # a browser's headers would otherwise stay in memory as long as the connection
        call.become(connection)

    def _authorize(self, peer: str, room: str, origin: bytes | None, token: bytes) -> Grant:
        user = ""
        try:
            if origin is not None and origin.lower() not in self._origins:
                raise RoomError(CloseCode.FORBIDDEN, "the page's origin is not in rooms.browser.origins")
            grant = verify(token, room, self._secrets)
            user = grant.user or ""
            self._refuse_erased_user(grant)
        except RoomError as error:
            if self.audit is not None:
                status = 401 if error.code == CloseCode.UNAUTHORIZED else 403
                self.audit.room_joined(user or error.user, peer, room, ApiError(status, "forbidden", error.reason))
            raise
        if self.audit is not None:
            self.audit.room_joined(user, peer, room)
        return grant

    def _on_erased(self, user: str) -> None:
        for client, grant in list(self._hub.grants.get(user, {}).items()):
            try:
                self._refuse_erased_user(grant)
            except RoomError as error:
                client.close(error.code, error.reason)

    def _refuse_erased_user(self, grant: Grant) -> None:
        """The user's own rooms are erased too, and that close code tells the page to clear its offline copy."""
        if not grant.user or grant.issued_at is None or not self._erased.revokes(grant.user, grant.issued_at):
            return
        if f"{grant.room}/".startswith(f"{grant.user}/"):
            raise RoomError(CloseCode.DELETED, "the room was erased")
        raise RoomError(CloseCode.FORBIDDEN, "the user was erased")
