"""The HTTP API for a room's content, versions and participants."""

import asyncio
import secrets
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from functools import partial
from typing import Annotated, Final, NoReturn

from msgspec import Meta, Raw, Struct

from agent.core.access import RequiredGrant
from agent.documents.yjs.content import decode, to_json
from agent.documents.yjs.restore import restoring
from agent.documents.yjs.update import Update, parse
from agent.documents.yjs.versions import RoomVersion
from agent.roleplay.rooms.api import checked_name, checked_room
from agent.roleplay.rooms.hub import RoomHub
from agent.roleplay.rooms.interfaces import CloseCode, RoomError, RoomRecords
from agent.roleplay.rooms.room import Room
from agent.runtime.api.bodies import Body
from agent.runtime.api.call import Call
from agent.runtime.api.declaration import Endpoint, Parameter, operation_of, required
from agent.runtime.api.errors import NO, UNKNOWN, ApiError
from agent.runtime.api.typed import typed_api

_ERRORS: Final = {
    CloseCode.FORBIDDEN: (403, "region_restricted"),
    CloseCode.DELETED: (409, "conflict"),
    CloseCode.TOO_LARGE: (413, "too_large"),
}


class RoomVersionName(Body):
    version: str


class RoomContent(Struct):
    """By root, without empty ones. Text is a string, binary data base64, and an XML element has `tag`, `attributes` and `children`."""

    content: Annotated[Raw, Meta(extra_json_schema={"type": "object", "additionalProperties": {}})]


class RoomVersions(Struct):
    """Oldest first."""

    versions: list[RoomVersion]


class RoomVersionDeleted(Struct):
    deleted: bool


class RoomRestored(Struct):
    """`changed` is false if the room already had exactly that content."""

    changed: bool


class RoomRemoval(Struct):
    """The user's tokens that were issued until this Unix time are revoked."""

    removed_at: float


class _Visitor:
    """A client that keeps a room loaded for one request."""

    def __init__(self) -> None:
        self.error: RoomError | None = None
        self._woken = asyncio.Event()

    def wake(self) -> None:
        self._woken.set()

    def on_loaded(self) -> None:
        self.wake()

    async def wait(self) -> None:
        await self._woken.wait()
        self._woken.clear()
        self.check()

    def check(self) -> None:
        if self.error is not None:
            raise self.error

    def close(self, code: int, reason: str) -> None:
        self.error = RoomError(CloseCode(code), reason)
        self.wake()

    def write(self, frames: bytes) -> None: ...
    def on_surrogate_split(self) -> None: ...
    def on_admission(self) -> None: ...


class RoomManagement:
    """Handles the routes for a room's content, versions and participants."""

    def __init__(self, hub: RoomHub, records: RoomRecords) -> None:
        self._hub = hub
        self._records = records
        self._computing = asyncio.Lock()
        """Ordering a room's content takes several times its size in memory, so one request does it at a time."""

    async def content(self, call: Call) -> RoomContent:
        if "version" in call.plan.parameters:
            updates = await self._load_version(call, call.plan.text("version"))
            return RoomContent(Raw(await self._compute(lambda check: to_json(decode(updates), check))))
        async with self._visit(call) as (room, _):
            document = room.replica.applied()
        return RoomContent(Raw(await self._compute(lambda check: to_json(document, check))))

    async def versions(self, call: Call) -> RoomVersions:
        return RoomVersions(await self._records.versions(_room(call), self._deadline(call)))

    async def save_version(self, call: Call, body: RoomVersionName) -> RoomVersion:
        version, request = checked_name(body.version, "version"), call.plan.sender.idempotency or secrets.token_urlsafe(12)
        async with self._visit(call) as (room, visitor):
            await room.collect()
            visitor.check()
            snapshot = b"".join(room.replica.diff({}))
            room.when_saved(visitor.wake)  # until then, storage takes a reused name for a deleted room's
            await visitor.wait()
        saved = await self._records.save_version(_room(call), version, snapshot, request, self._deadline(call))
        return next((found for found in saved if found.name == version), None) or _missing(version)

    async def delete_version(self, call: Call) -> RoomVersionDeleted:
        version = checked_name(call.plan.text("version"), "version")
        return RoomVersionDeleted(await self._records.delete_version(_room(call), version, self._deadline(call)))

    async def restore(self, call: Call, body: RoomVersionName) -> RoomRestored:
        version = await self._load_version(call, body.version)
        async with self._visit(call) as (room, visitor), room.analyzing:
            visitor.check()
            current, client = room.replica.applied(), secrets.randbits(32)
            while client in room.replica.clocks:
                client = secrets.randbits(32)

            def build(check: Callable[[], None]) -> Update:
                return parse(restoring(current, decode(version), client, check))

            edit = await self._compute(build)
            visitor.check()
            room.edit(edit)
            room.when_saved(visitor.wake)
            await visitor.wait()
        return RoomRestored(bool(edit))

    async def remove(self, call: Call) -> RoomRemoval:
        removed_at = time.time()
        await self._records.remove_user(_room(call), checked_name(call.plan.text("user"), "user"), removed_at)
        return RoomRemoval(removed_at)

    def _deadline(self, call: Call) -> float:
        return self._hub.loop.time() + call.plan.timeout_s

    async def _load_version(self, call: Call, version: str) -> list[bytes]:
        return await self._records.load_version(_room(call), checked_name(version, "version"), self._deadline(call)) or _missing(version)

    @asynccontextmanager
    async def _visit(self, call: Call) -> AsyncIterator[tuple[Room, _Visitor]]:
        room, visitor = self._hub.open(_room(call)), _Visitor()
        room.join(visitor)
        try:
            await visitor.wait()
            yield room, visitor
        except RoomError as error:
            status, code = _ERRORS.get(error.code, (503, "storage_unavailable"))
            raise ApiError(status, code, error.reason, NO if status < 500 else UNKNOWN) from None
        finally:
            room.leave(visitor)

    async def _compute[T](self, work: Callable[[Callable[[], None]], T]) -> T:
        """Run in a thread, which gives up when the request has ended."""
        has_ended = False

        def check() -> None:
            if has_ended:
                raise TimeoutError

        try:
            async with self._computing:
                return await asyncio.to_thread(work, check)
        except RecursionError, UnicodeError:
            raise ApiError(422, "bad_request", "the room's content is nested too deeply, or is not valid JSON", NO) from None
        finally:
            has_ended = True


def _room(call: Call) -> str:
    return checked_room(call.plan.name.decode(errors="surrogateescape"))


def _missing(version: str) -> NoReturn:
    raise ApiError(404, "not_found", f"the room has no version named {version!r}", NO)


def _room_access(call: Call) -> Iterator[RequiredGrant]:
    yield RequiredGrant("rooms", operation_of(call), call.plan.name)


_VERSION: Final = Parameter("version", "The version's name")
_Endpoint: Final = partial(Endpoint, access=_room_access)
API: Final = typed_api(
    _Endpoint(
        "GET",
        "room-content/{name}",
        RoomManagement.content,
        summary="Read a room or a version as JSON",
        query=(_VERSION,),
        response=RoomContent,
        operation_id="get_room_content",
    ),
    _Endpoint(
        "GET",
        "room-versions/{name}",
        RoomManagement.versions,
        summary="List a room's versions",
        response=RoomVersions,
        operation_id="list_room_versions",
    ),
    _Endpoint(
        "POST",
        "room-versions/{name}",
        RoomManagement.save_version,
        summary="Keep the content under a name",
        body=RoomVersionName,
        response=RoomVersion,
        operation_id="save_room_version",
    ),
    _Endpoint(
        "DELETE",
        "room-versions/{name}",
        RoomManagement.delete_version,
        summary="Delete a version",
        query=(required(_VERSION),),
        response=RoomVersionDeleted,
        operation_id="delete_room_version",
    ),
    _Endpoint(
        "POST",
        "room-versions/{name}/restore",
        RoomManagement.restore,
        summary="Return to a version",
        body=RoomVersionName,
        response=RoomRestored,
        operation_id="restore_room_version",
    ),
    _Endpoint(
        "DELETE",
        "room-participants/{name}",
        RoomManagement.remove,
        summary="Disconnect a user and revoke their tokens",
        query=(Parameter("user", "The user in the tokens", is_required=True),),
        response=RoomRemoval,
        operation_id="remove_room_participant",
    ),
    name="The room, percent-encoded",
)
