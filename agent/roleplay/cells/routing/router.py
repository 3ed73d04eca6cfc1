"""Runs a request in its name's home cell, and follows the name when it moves.

The owner of the name's partition in the receiving cell reads the record. It serves the request itself, or sends it to the home that it
knows, whose owner serves it or names a newer home. During a move, a write waits while the name is frozen. A read that the move has
overtaken runs again, since it may have seen the source remove the data.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from enum import IntEnum
from functools import partial
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from agent.documents.cells import restore_gate
from agent.documents.interface.owners import Operation
from agent.documents.keys import check_name
from agent.documents.replication.core.partitions import partition_of
from agent.documents.residency import held_watch
from agent.roleplay.cells.cell import Cell
from agent.roleplay.cells.directory import records
from agent.roleplay.cells.directory.census import Census
from agent.roleplay.cells.directory.homes import Homes
from agent.roleplay.cells.directory.placements import Placements
from agent.roleplay.cells.directory.records import Home, Stage
from agent.roleplay.cells.moves.recovery import Recovery
from agent.roleplay.cells.names import has_prefix, name_in
from agent.runtime.api.errors import NO, ApiError

Serve = Callable[[bytes, float], Awaitable[bytes]]
"""Handles a request's payload, and may wait for a change for the given seconds."""
Handle = Callable[["Routed"], Awaitable[bytes]]
REPORT_S: Final = 0.3
"""Another cell gives up this much earlier than its caller, so that its reason arrives."""
ARRIVAL_S: Final = 2.0
"""After waiting this long for a name to arrive, a request checks whether any cell still has it."""
CONFIRM: Final = "confirm"
"""The kind of request that does nothing. The cell that serves it is the home."""


class Use(IntEnum):
    READ = 0
    WATCH = 1
    """Gives a new name a home without writing, as for a placement."""
    WRITE = 2
    AT_HOME = 3
    """A read that must neither wait nor leave this cell."""


class Routed(Struct, frozen=True, array_like=True):
    name: str
    use: Use
    timeout_s: float
    kind: str = ""
    """Selects the handler. Empty: only find the home that this cell knows."""
    payload: bytes = b""
    wait_s: float = 0.0
    near: str = ""
    """A new name gets the home of this one."""
    cell: str = ""
    """A new name gets this home."""
    home: Home | None = None
    """Set by the cell that has sent the request to this one."""
    needs_data: bool = True
    """The request fails if a restore has lost the name's data."""
    is_whole_name: bool = True
    """The ID has nothing after the name, so it may be the random ID of `near`'s private data."""
    further_authors: tuple[str, ...] = ()
    """Those of an import, besides `near`."""
    is_chat: bool = False
    chat: str = ""
    """The `chat_name` of the request's chat, which may have been detached from `name`."""
    deletes_chat: bool = False

    @property
    def authors(self) -> set[str]:
        return {self.near, *self.further_authors} - {""}

    def after(self, elapsed_s: float) -> Routed:
        """What is left of its times. It uses up `wait_s` first."""
        waited_s = min(elapsed_s, self.wait_s)
        return replace(self, wait_s=self.wait_s - waited_s, timeout_s=self.timeout_s - (elapsed_s - waited_s))


class Answer(Struct, frozen=True, array_like=True):
    home: Home | None
    result: bytes = b""
    is_redirect: bool = False


_ROUTE: Final = Operation("cells.route", Routed, Answer)


async def _confirm(payload: bytes, wait_s: float) -> bytes:
    return b""


def _ignore_outcome(task: asyncio.Task[bytes]) -> None:
    """A poll can outlive its cancellation, which `wait_for` drops if its event is set at the same moment."""
    if not task.cancelled():
        task.exception()


class Router:
    def __init__(self, cell: Cell, homes: Homes, census: Census, recovery: Recovery, placements: Placements) -> None:
        self.handlers: dict[str, Serve] = {CONFIRM: _confirm}
        """By kind."""
        self.admit_writer: Callable[[Routed, Handle], Awaitable[bytes | None]] | None = None
        """Admits a write or a placement at the home, and handles it. If it returns None, the write is routed again."""
        self._cell = cell
        self._service = cell.service
        self._homes = homes
        self._census = census
        self._recovery = recovery
        self._placements = placements
        cell.forwarder.handle(_ROUTE, self._route_here)

    async def run(self, request: Routed) -> Answer:
        """Run a request about a name, or about a chat by its `chat_name`. Raises ApiError."""
        check_name("ID", request.name)
        if has_prefix(request.name):
            request = replace(request, name=name_in(request.name), chat=request.name)
        began = self._cell.now()
        remaining = partial(self._remaining, request, began)
        deadline = began + request.timeout_s + request.wait_s
        return await self._cell.forwarder.call_anew(partition_of(request.name), _ROUTE, remaining, deadline)

    async def await_home(self, name: str, wait_s: float) -> None:
        """Wait until a name has a home, or the time is up. Call it at the name's owner."""
        placement = asyncio.create_task(self._homes.await_first(name, wait_s))
        try:
            await self._homes.await_record(name, wait_s)
        finally:
            placement.cancel()

    def is_remote(self, answer: Answer) -> bool:
        return answer.home is not None and answer.home.cell != self._cell.name

    def _remaining(self, request: Routed, began: float) -> Routed:
        return request.after(self._cell.now() - began)

    async def _route_here(self, request: Routed, peer: str) -> Answer:
        began = self._cell.now()
        if not self._service.has_joined:
            await self._service.wait_joined(began + request.timeout_s)
        self._cell.refuse_unusable_store()
        if request.use == Use.READ and request.kind:
            await restore_gate.wait_until_open(self._cell, began + request.timeout_s / 2)
        if request.use != Use.AT_HOME:
            await self._recovery.check(request.chat or request.name, request.timeout_s)
        home = request.home
        watched = [records.key_of(name) for name in (request.name, request.chat) if name]
        while True:
            with self._service.watching(*watched) as changed:
                if await records.is_detached(self._service, request.chat):
                    detached = replace(request, name=request.chat, chat="", home=None, is_whole_name=True)
                    return await self._route_here(self._remaining(detached, began), peer)
                answer = await self._attempt(self._remaining(request, began), home, changed)
            if not answer.is_redirect or (request.home is not None and self.is_remote(answer)):
                return answer
            if self._remaining(request, began).timeout_s <= 0:
                raise ApiError(503, "moving", f"{request.name} is moving to another cell", NO)
            home = answer.home

    async def _attempt(self, request: Routed, reported: Home | None, changed: asyncio.Event) -> Answer:
        """`reported` is the newest home that others have named. `changed` is set when the record may have changed."""
        record = await records.load(self._service, request.name)
        if request.use == Use.AT_HOME and (record is None or record.home.cell != self._cell.name):
            raise held_watch()
        if record is not None and (reported is None or reported.epoch <= record.home.epoch):
            home = record.home
        elif found := await self._learn_home(request, reported):
            home = found
        elif request.wait_s:
            return await self._wait_unplaced(request, changed)
        else:
            return Answer(None, await self._handle(request))
        is_lost = home.cell != self._cell.name and not self._cell.is_connected(home.cell)
        if is_lost and (newer := await self._homes.search(request.name, beyond=home)):
            return Answer(newer, is_redirect=True)
        if is_lost and await self._is_forgotten(request, home):
            return Answer(None, is_redirect=True)
        if not request.kind:
            return Answer(home)
        if home.cell != self._cell.name:
            return Answer(home, is_redirect=True) if request.home is not None else await self._send(request, home)
        has_arrived = home.epoch == (record.home.epoch if record else 0)
        is_frozen = record is not None and record.stage == Stage.FROZEN
        if not has_arrived or (is_frozen and request.use == Use.WRITE):
            with suppress(TimeoutError):
                await asyncio.wait_for(changed.wait(), min(request.timeout_s, ARRIVAL_S))
            if not has_arrived and not changed.is_set():
                await self._recovery.reclaim(request.name, home, max(request.timeout_s - ARRIVAL_S, 0.0))
            return Answer(home, is_redirect=True)
        if record is not None and record.lost_at and request.needs_data:
            await self._recovery.refuse_lost(request.name)
        if request.use == Use.WRITE:  # its transaction checks the record again
            result = await (self.admit_writer(request, self._handle) if self.admit_writer else self._handle(request))
            return Answer(home, result or b"", is_redirect=result is None)
        if request.use == Use.WATCH and request.kind == CONFIRM and self.admit_writer:
            await self.admit_writer(request, self._handle)
        return await self._read(request, home, changed)

    async def _is_forgotten(self, request: Routed, home: Home) -> bool:
        """Drop a first home in a removed cell, unless the directory still has it."""
        if home.epoch or home.cell in self._cell.config.members:
            return False
        if home.is_same(await self._homes.find(request.name, self._cell.now() + request.timeout_s)):
            return False
        await self._homes.unlearn(request.name, home)
        return True

    async def _learn_home(self, request: Routed, reported: Home | None) -> Home | None:
        deadline = self._cell.now() + request.timeout_s
        if home := reported or await self._first_home(request):
            return await self._homes.accept(request.name, home, deadline, may_place=request.use != Use.READ)
        return None

    async def _handle(self, request: Routed) -> bytes:
        return await self.handlers[request.kind](request.payload, request.wait_s) if request.kind else b""

    async def _first_home(self, request: Routed) -> Home | None:
        cell = self._cell
        deadline = cell.now() + request.timeout_s
        if request.use == Use.READ:
            return await self._homes.find(request.name, deadline) if cell.others else None
        if not cell.others:
            return Home(0, cell.name)
        # The directory may be down, or a restore may have lost its latest records.
        if (home := await self._homes.search(request.name)) and (home.epoch or home.cell in cell.config.members):
            return home
        wanted = request.cell
        if request.near not in ("", request.name):
            wanted = await self._cell_of_author(request)
        return await self._homes.claim(request.name, wanted or await self._census.choose(), deadline)

    async def _cell_of_author(self, request: Routed) -> str:
        """Return the cell in which a new name starts. Empty if a chat can start in any, because its author's is down."""
        timeout_s = request.timeout_s / 2 if request.is_chat else request.timeout_s
        try:
            answer = await self.run(Routed(request.near, Use.WATCH, timeout_s, CONFIRM, needs_data=False))
        except ApiError:
            if not request.is_chat or await self._placements.is_noted(request.near):
                raise
            return ""
        assert answer.home is not None
        return answer.home.cell

    async def _send(self, request: Routed, home: Home) -> Answer:
        cell = self._cell
        began = cell.now()
        sent = replace(request, home=home, timeout_s=max(request.timeout_s - REPORT_S, request.timeout_s / 2))
        deadline = began + request.timeout_s + request.wait_s
        try:
            answer = await cell.links.call(home.cell, partition_of(request.name), _ROUTE, partial(self._remaining, sent, began), deadline)
        except ApiError as error:
            # A former home whose database is down cannot name the next one.
            if error.code == "storage_unavailable" and (newer := await self._homes.search(request.name, beyond=home)):
                return Answer(newer, is_redirect=True)
            raise
        if not home.epoch and (answer.home is None or (not answer.home.epoch and answer.home.cell != home.cell)):
            await self._homes.unlearn(request.name, home)
        return answer

    async def _read(self, request: Routed, home: Home, changed: asyncio.Event) -> Answer:
        result: bytes | None = None
        try:
            result = await (self._wait(request, changed) if request.wait_s else self._handle(request))
        except ApiError:
            if not await self._has_left(request, home, changed):
                raise
        if result is None or await self._has_left(request, home, changed):
            return Answer(home, is_redirect=True)
        return Answer(home, result)

    async def _wait_unplaced(self, request: Routed, changed: asyncio.Event) -> Answer:
        """Run a long poll on a name without a home, until its first write gives it one."""
        placement = asyncio.create_task(self._homes.await_first(request.name, request.wait_s))
        try:
            result = await self._wait(request, changed)
        finally:
            placement.cancel()
        if result is None:
            return Answer(None, is_redirect=True)
        record = await records.load(self._service, request.name)
        if record is not None and record.home.cell != self._cell.name:  # the placement overtook it
            return Answer(None, is_redirect=True)
        return Answer(None, result)

    async def _has_left(self, request: Routed, home: Home, changed: asyncio.Event) -> bool:
        if not changed.is_set():
            return False
        if await records.is_detached(self._service, request.chat):
            return True
        record = await records.load(self._service, request.name)
        return record is not None and record.home.epoch != home.epoch

    async def _wait(self, request: Routed, changed: asyncio.Event) -> bytes | None:
        """Run a long poll. None if the record changes first."""
        poll = asyncio.create_task(self._handle(request))
        change = asyncio.create_task(changed.wait())
        try:
            await asyncio.wait([poll, change], return_when=asyncio.FIRST_COMPLETED)
            return poll.result() if poll.done() else None
        finally:
            poll.cancel()
            change.cancel()
            poll.add_done_callback(_ignore_outcome)
