"""Copies shared characters and lore from the directory's cell, which takes their writes, to every other cell.

Each owner sends the documents of its partitions that have changed. The receiver stores its position with them, so a cell that is new,
restored or was cut off gets what it lacks. A restored directory first takes back the documents that its backup lacks.
"""

import asyncio
from collections import defaultdict
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec import Struct
from msgspec.msgpack import encode
from msgspec.structs import replace

from agent.documents.cells.summary import set_summary, summary_key
from agent.documents.crdt.editor import EditError, encode_value
from agent.documents.crdt.entries import Entry
from agent.documents.interface.jobs import Need, Replica
from agent.documents.interface.owners import Operation
from agent.documents.interface.scans import Reader, id_scans
from agent.documents.interface.service import Changed, NotOwnerError, State
from agent.documents.keys import FIRST_PUBLIC, DocumentKey
from agent.roleplay.cells import names
from agent.roleplay.cells.cell import Cell
from agent.roleplay.cells.directory import records
from agent.roleplay.cells.moves import parcels
from agent.roleplay.cells.moves.parcels import Parcel
from agent.roleplay.cells.moves.removal import STEP_DOCUMENTS
from agent.roleplay.chat.characters.model import SHARED as CHARACTERS
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.personas.model import COLLECTION as PERSONAS
from agent.runtime.api.errors import ApiError
from agent.runtime.task_set import TaskSet
from agent.runtime.ticks import next_tick

INTERVAL_S: Final = 1.0
RECHECK_S: Final = 300.0
"""How soon a cell that was restored without a restart gets its missing documents."""
CALL_S: Final = 20.0
Position = tuple[str, int]


class _Update(Struct, frozen=True, array_like=True):
    partition: int
    after: Position
    until: Position
    parcels: list[Parcel]


class _Cursor(Struct, frozen=True, array_like=True):
    partition: int
    revision: int


class _Page(Struct, frozen=True, array_like=True):
    parcels: list[Parcel]
    revision: int | None
    """Where the next page starts. None after the last."""


_PAGE: Final = Operation("cells.shared_page", _Cursor, _Page)
_SUMMARY: Final = Operation("cells.summary", int, records.Summary)
_UPDATE: Final = Operation("cells.update_shared", _Update, bool)


def _changed(reader: Reader, after: int) -> list[tuple[int, DocumentKey]]:
    characters = id_scans.changed(reader, CHARACTERS, after, STEP_DOCUMENTS)
    lore = id_scans.changed(reader, PERSONAS, after, STEP_DOCUMENTS, first=FIRST_PUBLIC, containing=f"/{ids.MEMORIES}")
    rows = [(revision, DocumentKey(CHARACTERS, name)) for revision, name in characters]
    rows += [(revision, DocumentKey(PERSONAS, name)) for revision, name in lore]
    return sorted(rows)[:STEP_DOCUMENTS]


def _pack(replica: Replica, key: DocumentKey) -> Parcel:
    if names.stored_name(replica, key):  # not lore, but a user's memory that chat is about to migrate
        return Parcel(key, [])
    return Parcel(key, sorted(replica.document(key).entries.values(), key=lambda entry: entry.id))


def _content(entries: list[Entry]) -> set[bytes]:
    return {encode(replace(entry, id=parcels.START)) for entry in entries}


def _install(update: _Update, replica: Replica) -> None:
    stored = replica.document(summary_key(update.partition)).entries_below(("shared",))
    position = max(stored, key=Entry.order).value if stored else encode_value(records.Summary().shared)
    if position != encode_value(update.after):
        raise EditError("conflict", "another update has arrived first")
    for parcel in update.parcels:
        if _content(list(replica.document(parcel.key).entries.values())) != _content(parcel.entries):
            while not parcels.remove_some(replica, parcel.key):
                pass
            parcels.install(replica, parcel)
    set_summary(replica, update.partition, "shared", update.until)


def _install_unknown(found: list[Parcel], replica: Replica) -> None:
    for parcel in found:
        if parcel.entries and not replica.document(parcel.key).entries and not replica.version(parcel.key):
            parcels.install(replica, parcel)


class SharedDocuments:
    def __init__(self, cell: Cell) -> None:
        self._cell = cell
        self._service = cell.service
        self._current: dict[tuple[str, int], float] = {}
        """By cell and partition, when a copy began after which nothing has changed."""
        self._locks: dict[tuple[str, int], asyncio.Lock] = defaultdict(asyncio.Lock)
        self._tasks = TaskSet()
        cell.forwarder.handle(_PAGE, self._page_here)
        cell.forwarder.handle(_SUMMARY, self._summary_here)
        cell.forwarder.handle(_UPDATE, self._update_here)
        if cell.is_directory:
            cell.service.change_listeners.append(self._on_changes)

    # -- in the directory's cell

    def _on_changes(self, changed: Changed | None, before: State) -> None:
        if changed is None:
            self._current.clear()
        for key in filter(names.is_shared, changed or ()):
            for other in self._cell.others:
                self._current.pop((other, key.partition), None)

    async def run(self) -> None:
        """Runs until cancelled."""
        cell = self._cell
        try:
            while True:
                await next_tick(INTERVAL_S)
                wanted = [(other, partition) for other in filter(cell.is_connected, cell.others) for partition in cell.service.state.owned]
                since = cell.now() - RECHECK_S
                self._current = {pair: self._current[pair] for pair in wanted if self._current.get(pair, since) > since}
                due = [pair for pair in wanted if pair not in self._current and not self._locks[pair].locked()]
                if due and not cell.obstacle():
                    for pair in due:
                        self._start(*pair)
        finally:
            self._tasks.cancel()

    async def publish(self, partition: int, timeout_s: float) -> None:
        """Wait until the connected cells have a write, so that its client can use it anywhere. The others get it later."""
        connected = list(filter(self._cell.is_connected, self._cell.others))
        if connected and not self._cell.obstacle():
            await asyncio.wait([self._start(other, partition) for other in connected], timeout=timeout_s)

    def _start(self, other: str, partition: int) -> asyncio.Task[None]:
        return self._tasks.start(self._bring_up_to_date(other, partition))

    async def _bring_up_to_date(self, other: str, partition: int) -> None:
        async with self._locks[other, partition]:
            if (other, partition) in self._current:
                return
            self._current[other, partition] = self._cell.now()
            with suppress(ApiError, NotOwnerError):  # the next tick tries again
                await self._copy(other, partition)
                return
            self._current.pop((other, partition), None)

    async def _copy(self, other: str, partition: int) -> None:
        cell = self._cell
        store = self._service.state.id
        position = (await cell.call(other, partition, _SUMMARY, partition, cell.now() + CALL_S)).shared
        known_store, revision = position
        if known_store not in ("", store):
            await self._take_back(other, partition)
        end = self._service.state.positions[partition].revision
        if known_store != store or revision > end:  # revisions are local to a store
            revision = 0
        while revision < end:
            page = await self._page_here(_Cursor(partition, revision), "")
            revision = end if page.revision is None else min(page.revision, end)
            await cell.call(other, partition, _UPDATE, _Update(partition, position, (store, revision), page.parcels), cell.now() + CALL_S)
            position = store, revision

    async def _take_back(self, other: str, partition: int) -> None:
        """Otherwise the cells would serve different lore, and no deletion here would find the other's."""
        cell = self._cell
        revision: int | None = 0
        while revision is not None:
            page: _Page = await cell.call(other, partition, _PAGE, _Cursor(partition, revision), cell.now() + CALL_S)
            if page.parcels:
                await cell.commit(partition, partial(_install_unknown, page.parcels), [Need(parcel.key) for parcel in page.parcels])
            revision = page.revision

    async def _page_here(self, cursor: _Cursor, peer: str) -> _Page:
        (rows,) = await self._cell.scanner.run([cursor.partition], partial(_changed, after=cursor.revision), slow=True)
        packed = await self._service.inspect_each([key for _, key in rows if names.is_shared(key)], _pack)
        return _Page(packed.value, rows[-1][0] if len(rows) == STEP_DOCUMENTS else None)

    # -- in the others

    async def _summary_here(self, partition: int, peer: str) -> records.Summary:
        self._cell.require_authority()
        return await records.load_summary(self._service, partition)

    async def _update_here(self, update: _Update, peer: str) -> bool:
        self._cell.require_authority()
        await self._cell.commit(update.partition, partial(_install, update), [Need(parcel.key) for parcel in update.parcels])
        return True
