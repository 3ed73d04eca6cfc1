"""Serves rooms on the application API and, if configured, rooms and users' own data on the browser listener."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

from agent.documents.subjects.erased_users import ErasedUsers
from agent.features.access.spec import MEMBER_GUARD, USER_AUDIT
from agent.features.api.spec import API
from agent.features.control.spec import CONTROL
from agent.features.documents.spec import DOCUMENT_FORWARDER, DOCUMENTS, YJS_DOCUMENTS
from agent.features.rooms import metrics
from agent.fleet.control.core.components import RoomsReport
from agent.framework.feature import Feature
from agent.framework.metrics import Families
from agent.roleplay.browser import api as user_tokens
from agent.roleplay.browser.issuing import RemoteIssuer, serve_orders
from agent.roleplay.rooms import api as rooms_api
from agent.roleplay.rooms import management
from agent.roleplay.rooms.config import RoomsConfig
from agent.roleplay.rooms.hub import RoomHub
from agent.roleplay.rooms.interfaces import CloseCode, RoomError, Subscriber
from agent.roleplay.rooms.storage.documents import Following, YjsDocuments
from agent.roleplay.rooms.storage.entries import COLLECTION
from agent.runtime.api.errors import ApiError
from agent.runtime.api.server import ListenError
from agent.runtime.api.typed import TypedRoutes

if TYPE_CHECKING:
    from agent.roleplay.browser.gateway import UserGateway
    from agent.roleplay.rooms.browser import BrowserListener

_RELAYED: Final = b"\0"
"""Starts the broadcast of an update. Any other broadcast is presence."""
_CLOSE_CODES: Final = {400: CloseCode.MALFORMED, 403: CloseCode.FORBIDDEN, 413: CloseCode.TOO_LARGE}


class DocumentRoomStore:
    """Keeps each room as a document in the `rooms` collection."""

    def __init__(self, documents: YjsDocuments) -> None:
        self._documents = documents
        self._rooms: dict[str, Following] = {}

    def subscribe(self, name: str, subscriber: Subscriber) -> Callable[[], None]:
        try:
            following = self._rooms[name] = self._documents.follow(COLLECTION, name, subscriber)
        except ApiError as error:
            raise _room_error(error) from error

        def on_broadcast(payload: bytes) -> None:
            if not payload.startswith(_RELAYED):
                subscriber.on_presence(payload)
            elif (lifetime := following.lifetime) and payload.startswith(_RELAYED + lifetime):
                subscriber.on_relayed(payload.removeprefix(_RELAYED + lifetime))

        cancel_broadcasts = self._documents.broadcasts.subscribe(COLLECTION, name, on_broadcast)

        def cancel() -> None:
            following.close()
            cancel_broadcasts()
            if self._rooms.get(name) is following:
                del self._rooms[name]

        return cancel

    async def load(self, name: str) -> list[bytes]:
        try:
            return await self._rooms[name].load()
        except ApiError as error:
            raise _room_error(error) from error

    async def append(self, name: str, update: bytes) -> None:
        try:
            await self._rooms[name].append(update)
        except ApiError as error:
            raise _room_error(error) from error

    def stored_bytes(self, name: str) -> int:
        return self._rooms[name].stored_bytes

    async def replace(self, name: str, snapshot: bytes) -> None:
        try:
            await self._rooms[name].replace(snapshot)
        except ApiError as error:
            if error.code != "conflict":
                raise _room_error(error) from error

    def relay(self, name: str, update: bytes) -> bool:
        if lifetime := self._rooms[name].lifetime:
            self._documents.broadcasts.send(COLLECTION, name, _RELAYED + lifetime + update)
        return bool(lifetime)

    def publish_presence(self, name: str, payload: bytes) -> None:
        with suppress(ApiError):  # clients renew their presence
            self._documents.broadcasts.send(COLLECTION, name, payload)


def _room_error(error: ApiError) -> RoomError:
    return RoomError(CloseCode.DELETED if error.code == "deleted" else _CLOSE_CODES.get(error.status, CloseCode.UNAVAILABLE), error.detail)


class RoomsFeature(Feature):
    browser: BrowserListener | None = None
    gateway: UserGateway | None = None
    _following_erasures: asyncio.Task[None] | None = None

    async def start(self) -> None:
        agent = self.agent
        config = agent.settings.rooms or RoomsConfig()
        api = agent.require(API)
        self.hub = RoomHub(config, DocumentRoomStore(agent.require(YJS_DOCUMENTS)), api.wheel, agent.log)
        self._mount_with_issuer(config.signing_secret)
        if (control := agent.get(CONTROL)) is not None:
            control.report("rooms", self._report)
        records = agent.require(YJS_DOCUMENTS)
        self._routes = TypedRoutes(api, management.API, management.RoomManagement(self.hub, records), agent.log)
        if config.browser is not None:
            from agent.roleplay.browser.gateway import UserGateway
            from agent.roleplay.rooms.browser import BrowserListener

            origins, secrets = config.browser.origins, config.browser.secrets
            token_life_s = max(user_tokens.TTL_MAX_S, rooms_api.TOKEN_TTL_MAX_S)
            erased = ErasedUsers(agent.require(DOCUMENT_FORWARDER), token_life_s, agent.log)
            self.gateway = UserGateway(api.router, origins, secrets, config.browser.requests_per_second, erased, agent.log)
            self.browser = BrowserListener(config.browser, self.hub, self.gateway.check_head, erased)
            self.gateway.audit = self.browser.audit = agent.get(USER_AUDIT)
            completions = agent.settings.completions
            self.browser.accepts_in_batches = completions is not None and completions.require_storage
            self.gateway.mount(self.browser)
            try:
                await self.browser.start()
            except ListenError as error:
                raise OSError(f"rooms.browser.listen: cannot listen on {config.browser.listen}: {error.__cause__}") from None
            agent.addresses["rooms"] = [self.browser.address]
            self._following_erasures = asyncio.create_task(erased.run())

    def _mount_with_issuer(self, secret: str) -> None:
        """Serve rooms and tokens. Under `access.members`, a client without a secret leaves the signing to the data agents."""
        agent = self.agent
        api = agent.require(API)
        forwarder = agent.require(DOCUMENT_FORWARDER)
        if not secret and agent.get(DOCUMENTS) is None and agent.get(MEMBER_GUARD) is not None:
            issuer = RemoteIssuer(forwarder, self.hub, agent.log)
            api.mount_through(rooms_api.API, issuer.serve_rooms)
            TypedRoutes(api, user_tokens.API, issuer.sign, agent.log)
        else:
            api.mount(rooms_api.API, self.hub)
            TypedRoutes(api, user_tokens.API, partial(user_tokens.sign, secret), agent.log)
            serve_orders(forwarder, secret)

    def _report(self) -> RoomsReport:
        rooms = self.hub.rooms.values()
        return RoomsReport(rooms=len(rooms), participants=sum(len(room.clients) for room in rooms), updates=self.hub.stats.updates)

    def tick(self, now: float) -> None:
        self.hub.tick(now, self.agent.memory.high)
        if self.gateway is not None:
            self.gateway.tick()

    def collect(self, families: Families) -> None:
        metrics.HUB.collect(families, self.hub)
        if self.gateway is not None:
            metrics.GATEWAY.collect(families, self.gateway)

    async def stop(self) -> None:
        if self._following_erasures is not None:
            self._following_erasures.cancel()
        if self.browser is not None:
            await self.browser.stop()
        self._routes.stop()
        await self.hub.stop()
