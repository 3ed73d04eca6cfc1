"""Keeps each room as a document in the `rooms` collection."""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from agent.documents.yjs.versions import RoomVersion
from agent.roleplay.rooms.interfaces import CloseCode, RoomError, Subscriber
from agent.roleplay.rooms.storage.documents import Following, YjsDocuments
from agent.roleplay.rooms.storage.entries import COLLECTION
from agent.runtime.api.errors import ApiError

_RELAYED: Final = b"\0"
"""Starts the broadcast of an update. Any other broadcast is presence."""
_CLOSE_CODES: Final = {400: CloseCode.MALFORMED, 403: CloseCode.FORBIDDEN, 413: CloseCode.TOO_LARGE}


class DocumentRoomStore:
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


class DocumentRoomRecords:
    def __init__(self, documents: YjsDocuments) -> None:
        self._documents = documents
        self._versions = documents.versions
        self._key = partial(documents.key, COLLECTION)

    async def remove_user(self, name: str, user: str, time: float) -> None:
        await self._documents.remove_user(COLLECTION, name, user, time)

    async def versions(self, name: str, deadline: float) -> list[RoomVersion]:
        return await self._versions.list_all(self._key(name), deadline)

    async def save_version(self, name: str, version: str, snapshot: bytes, request: str, deadline: float) -> list[RoomVersion]:
        return await self._versions.save(self._key(name), version, snapshot, request, deadline)

    async def load_version(self, name: str, version: str, deadline: float) -> list[bytes]:
        return await self._versions.load(self._key(name), version, deadline)

    async def delete_version(self, name: str, version: str, deadline: float) -> bool:
        return await self._versions.delete(self._key(name), version, deadline)


def _room_error(error: ApiError) -> RoomError:
    return RoomError(CloseCode.DELETED if error.code == "deleted" else _CLOSE_CODES.get(error.status, CloseCode.UNAVAILABLE), error.detail)
