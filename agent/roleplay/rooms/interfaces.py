"""What a room needs from storage and from its clients, and the reasons for closing a connection."""

from collections.abc import Callable
from enum import IntEnum
from typing import Protocol

from agent.documents.yjs.admission import Admission
from agent.documents.yjs.versions import RoomVersion


class CloseCode(IntEnum):
    """y-websocket 3.1 stops reconnecting after codes 4400 to 4499."""

    GOING_AWAY = 1001
    UNAVAILABLE = 1013
    MALFORMED = 4400
    UNAUTHORIZED = 4401
    FORBIDDEN = 4403
    DELETED = 4410
    TOO_LARGE = 4413
    TOO_SLOW = 4508


class RoomError(Exception):
    """Closes the connections that it concerns."""

    def __init__(self, code: CloseCode, reason: str, *, user: str = "") -> None:
        super().__init__(reason)
        self.code = code
        self.reason = reason
        self.user = user
        """Of a genuine token that was refused, for the audit."""


class Client(Protocol):
    def write(self, frames: bytes) -> None: ...
    def close(self, code: int, reason: str) -> None: ...
    def on_loaded(self) -> None: ...
    def on_surrogate_split(self) -> None: ...
    def on_admission(self) -> None: ...


class Subscriber(Protocol):
    def on_stored(self, update: bytes) -> None:
        """An update reached storage. Duplicates and any order are allowed."""

    def on_relayed(self, update: bytes) -> None:
        """Another agent called `relay`."""

    def on_presence(self, payload: bytes) -> None:
        """Another agent called `publish_presence`."""

    def on_admission(self, admission: Admission) -> None: ...
    def on_deleted(self) -> None: ...


class RoomStore(Protocol):
    """Durable, replicated storage. Failures raise RoomError."""

    def subscribe(self, name: str, subscriber: Subscriber) -> Callable[[], None]:
        """Returns the function that ends the subscription."""

    async def load(self, name: str) -> list[bytes]: ...
    async def append(self, name: str, update: bytes) -> None: ...
    def stored_bytes(self, name: str) -> int: ...
    async def replace(self, name: str, snapshot: bytes) -> None:
        """Store a snapshot in place of the updates that the subscriber has been given."""

    def relay(self, name: str, update: bytes) -> bool:
        """Send an unsaved update like presence. False if it can reach other agents only through storage."""

    def publish_presence(self, name: str, payload: bytes) -> None:
        """Send to the room's subscribers on other agents, without storing or retrying."""


class RoomRecords(Protocol):
    """What is stored beside a room's content. Failures raise ApiError, and deadlines are in event loop time."""

    async def remove_user(self, name: str, user: str, time: float) -> None: ...
    async def versions(self, name: str, deadline: float) -> list[RoomVersion]: ...
    async def save_version(self, name: str, version: str, snapshot: bytes, request: str, deadline: float) -> list[RoomVersion]:
        """Returns all versions. `request` is an idempotency key."""

    async def load_version(self, name: str, version: str, deadline: float) -> list[bytes]:
        """The updates of a version, or none if there is no such version."""

    async def delete_version(self, name: str, version: str, deadline: float) -> bool: ...
