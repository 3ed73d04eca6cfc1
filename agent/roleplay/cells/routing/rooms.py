"""Lets an agent serve a room of another cell. It holds the room in memory as usual, and the room's cell stores it.

Stored edits arrive by long polls. Presence and unsaved edits are broadcasts: a cell that polls a room is its *guest* for a while, and
the room's owners in the two cells pass them to each other. A room has no cell before its first edit, so until then
the cells that have it open find each other by its name.
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

from msgspec import Raw, Struct
from msgspec.msgpack import Decoder, encode
from msgspec.structs import replace

from agent.documents.interface.changes import Broadcasts
from agent.documents.interface.owners import Operation
from agent.documents.keys import DocumentKey
from agent.documents.replication.network import Broadcast
from agent.roleplay.cells.cell import Cell
from agent.roleplay.cells.directory import records
from agent.roleplay.cells.names import name_in
from agent.roleplay.cells.routing.router import Routed, Router, Use
from agent.roleplay.rooms.storage.documents import POLL_S, TIMEOUT_S, Poll
from agent.roleplay.rooms.storage.versions import Query as VersionQuery
from agent.runtime.api.errors import ApiError
from agent.runtime.task_set import TaskSet

_USES: Final = {
    "yjs.poll": Use.READ,
    "yjs.append": Use.WRITE,
    "yjs.remove": Use.WRITE,
    "yjs.versions": Use.READ,
    "yjs.save_version": Use.WRITE,
    "yjs.load_version": Use.READ,
    "yjs.delete_version": Use.WRITE,
}
"""By the name of the operation."""
BROADCAST_S: Final = 2.0
SENDING_MAX: Final = 256
"""Further broadcasts to a slow cell are dropped. Clients renew their presence, and edits also arrive through storage."""


class _RoomRequest(Struct, frozen=True, array_like=True):
    query: bytes
    cell: str
    peer: str


class _Passed(Struct, frozen=True, array_like=True):
    broadcast: Broadcast
    cell: str


_BROADCAST: Final = Operation("cells.broadcast", _Passed, bool)
_OPENED: Final = Operation("cells.room_opened", tuple[DocumentKey, str], bool)
"""Returns whether the receiver also has this room without a home open."""
_decode_request = Decoder(_RoomRequest).decode


class RoomRouter:
    def __init__(self, cell: Cell, router: Router, broadcasts: Broadcasts) -> None:
        self._cell = cell
        self._router = router
        self._broadcasts = broadcasts
        self._linked: dict[DocumentKey, dict[str, asyncio.TimerHandle]] = {}
        """By room, its guests or its home. For one without a home, the cells that have it open, including this one."""
        self._sending: dict[str, TaskSet] = defaultdict(TaskSet)
        for name in _USES:
            operation, handler = cell.forwarder.handler_of(name)
            router.handlers[name] = partial(self._serve, operation, handler)
            cell.forwarder.handle(operation, partial(self._route, operation))
        cell.forwarder.handle(_BROADCAST, self._receive)
        cell.forwarder.handle(_OPENED, self._on_opened)
        broadcasts.on_passed = self._pass_on

    async def _route(self, operation: Operation[Any, Any], query: Any, peer: str) -> Any:
        room = query.room if isinstance(query, VersionQuery) else query.key
        payload = encode(_RoomRequest(encode(query), self._cell.name, peer))
        wait_s = query.wait_s if isinstance(query, Poll) else 0.0
        name = name_in(room.id)
        if wait_s and await records.load(self._cell.service, name) is None:
            await self._router.await_home(name, wait_s)
            wait_s = 0.0
        request = Routed(name, _USES[operation.name], TIMEOUT_S, operation.name, payload, wait_s, is_whole_name=name == room.id)
        answer = await self._router.run(request)
        result = operation.decode_result(Raw(answer.result))
        if not isinstance(query, Poll):
            return result
        if answer.home is None:
            self._link(room, self._cell.name)
            await asyncio.gather(*(self._announce(room, other) for other in filter(self._cell.is_connected, self._cell.others)))
        elif self._router.is_remote(answer):
            self._link(room, answer.home.cell)
        else:
            return result
        return replace(result, is_remote=True)

    async def _serve(
        self, operation: Operation[Any, Any], handler: Callable[[Any, str], Awaitable[Any]], payload: bytes, wait_s: float
    ) -> bytes:
        request = _decode_request(payload)
        query = operation.decode_query(request.query)
        is_guest = request.cell != self._cell.name
        if isinstance(query, Poll):
            query = replace(query, wait_s=wait_s)
            if is_guest:
                self._link(query.key, request.cell)
        return encode(await handler(query, "" if is_guest else request.peer))

    # -- broadcasts

    async def _announce(self, room: DocumentKey, other: str) -> None:
        cell = self._cell
        with suppress(ApiError):
            if await cell.call(other, room.partition, _OPENED, (room, cell.name), cell.now() + BROADCAST_S):
                self._link(room, other)

    async def _on_opened(self, opened: tuple[DocumentKey, str], peer: str) -> bool:
        room, other = opened
        is_open = self._cell.name in self._linked.get(room, ())
        if is_open:
            self._link(room, other)
        return is_open

    def _link(self, room: DocumentKey, cell: str) -> None:
        linked = self._linked.setdefault(room, {})
        if cell in linked:
            linked[cell].cancel()
        linked[cell] = asyncio.get_running_loop().call_later(POLL_S + TIMEOUT_S, self._unlink, room, cell)

    def _unlink(self, room: DocumentKey, cell: str) -> None:
        del self._linked[room][cell]
        if not self._linked[room]:
            del self._linked[room]

    def _pass_on(self, broadcast: Broadcast, source: str) -> None:
        room = DocumentKey(broadcast.collection, broadcast.topic)
        for cell in self._linked.get(room, ()):
            sending = self._sending[cell]
            if cell not in (source, self._cell.name) and len(sending) < SENDING_MAX:
                sending.start(self._send(cell, room, broadcast))

    async def _send(self, cell: str, room: DocumentKey, broadcast: Broadcast) -> None:
        with suppress(ApiError):
            await self._cell.call(cell, room.partition, _BROADCAST, _Passed(broadcast, self._cell.name), self._cell.now() + BROADCAST_S)

    async def _receive(self, passed: _Passed, peer: str) -> bool:
        self._broadcasts.receive(passed.cell, passed.broadcast)
        return True
