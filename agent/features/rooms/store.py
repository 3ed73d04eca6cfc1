"""Keeps each room as a document in the `rooms` collection."""

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from agent.documents.yjs import Following, YjsDocuments
from agent.rooms.interfaces import CloseCode, RoomError, Subscriber
from agent.runtime.api.errors import ApiError

COLLECTION: Final = "rooms"
_CLOSE_CODES: Final = {400: CloseCode.MALFORMED, 403: CloseCode.FORBIDDEN, 413: CloseCode.TOO_LARGE}


class DocumentRoomStore:
    def __init__(self, documents: YjsDocuments) -> None:
        self._documents = documents
        self._rooms: dict[str, Following] = {}

    def subscribe(self, name: str, subscriber: Subscriber) -> Callable[[], None]:
        def on_update(update: bytes | None) -> None:
            if update is None:
                subscriber.on_deleted()
            else:
                subscriber.on_stored(update)

        try:
            following = self._rooms[name] = self._documents.follow(COLLECTION, name, on_update)
        except ApiError as error:
            raise _room_error(error) from error
        cancel_presence = self._documents.subscribe_broadcasts(COLLECTION, name, subscriber.on_presence)

        def cancel() -> None:
            following.close()
            cancel_presence()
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

    def publish_presence(self, name: str, payload: bytes) -> None:
        with suppress(ApiError):  # clients renew their presence
            self._documents.broadcast(COLLECTION, name, payload)


def _room_error(error: ApiError) -> RoomError:
    return RoomError(_CLOSE_CODES.get(error.status, CloseCode.UNAVAILABLE), error.detail)
