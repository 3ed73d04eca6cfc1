"""Notes in every cell which users a backend has placed. The notes count while a user's home is down, and after its restore."""

import asyncio
from contextlib import suppress
from functools import partial
from typing import Final

from agent.documents.crdt.editor import Editor
from agent.documents.interface.jobs import Replica, Write
from agent.documents.interface.owners import Operation
from agent.documents.interface.scans import id_scans
from agent.documents.interface.service import NotOwnerError
from agent.documents.keys import public
from agent.documents.replication.core.partitions import partition_of
from agent.documents.stored_names import SubjectPrefix
from agent.roleplay.cells.cell import Cell
from agent.roleplay.cells.directory import records
from agent.roleplay.cells.directory.homes import SEARCH_S, Homes
from agent.roleplay.cells.directory.records import Home
from agent.roleplay.cells.directory.second_homes import DESCRIBE
from agent.runtime.api.errors import ApiError
from agent.runtime.ticks import next_tick

INTERVAL_S: Final = 1.0
_UNSENT: Final = "unsent"

_NOTE: Final = Operation("cells.note_placed", tuple[str, Home], bool)
_NOTED: Final = Operation("cells.noted_placed", list[str], list[str])


def _mark_unsent(user: str, other: str, replica: Replica) -> None:
    edit = partial(Editor.add, path=(_UNSENT, other), value=True)
    replica.write(records.key_of(user), Write(edit, SubjectPrefix.UNSENT_NOTE + other))


def _mark_sent(user: str, other: str, replica: Replica) -> None:
    replica.write(records.key_of(user), Write(partial(Editor.remove, path=(_UNSENT, other))))


class Placements:
    def __init__(self, cell: Cell, homes: Homes) -> None:
        self._cell = cell
        self._homes = homes
        self._complete: dict[str, set[int]] = {}
        """By cell, the owned partitions of which it has every note."""
        cell.forwarder.handle(_NOTE, self._note_here)
        cell.forwarder.handle(_NOTED, self._noted_here)

    async def announce(self, user: str, home: Home) -> None:
        """Send a note to the connected cells, and store it for the others. Raises ApiError."""
        await asyncio.gather(*(self._send_or_store(other, user, home) for other in self._cell.others))

    async def run(self) -> None:
        """Send the stored notes. Runs until cancelled."""
        cell = self._cell
        while True:
            await next_tick(INTERVAL_S)
            for other in cell.others:
                owned = set(cell.service.state.owned if cell.is_connected(other) else ())
                due = owned - self._complete.get(other, set())
                self._complete[other] = owned
                try:
                    await self._send_stored(other, sorted(due))
                except ApiError, NotOwnerError:  # the next tick tries again
                    self._complete[other] -= due

    async def is_noted(self, user: str) -> bool:
        """Return whether this cell, or another that responds, knows the user to be placed. Raises ApiError."""
        cell = self._cell
        partition = partition_of(user)
        if (await cell.call_here(partition, DESCRIBE, user, cell.now() + SEARCH_S)).is_placed:
            return True
        for other in filter(cell.is_connected, cell.others):
            with suppress(ApiError):
                if (await cell.call(other, partition, DESCRIBE, user, cell.now() + SEARCH_S)).is_placed:
                    return True
        return False

    async def noted_among(self, users: set[str], deadline: float) -> set[str]:
        """Return the users whom this cell knows to be placed. Raises ApiError."""
        parts = await self._cell.call_owners_of(users, _NOTED, deadline)
        return {user for part in parts for user in part}

    async def _noted_here(self, users: list[str], peer: str) -> list[str]:
        tenancies = await asyncio.gather(*(records.load_tenancy(self._cell.service, user) for user in users))
        return [user for user, tenancy in zip(users, tenancies, strict=True) if tenancy.is_placed]

    async def _send(self, other: str, user: str, home: Home) -> None:
        await self._cell.call(other, partition_of(user), _NOTE, (user, home), self._cell.now() + SEARCH_S)

    async def _send_or_store(self, other: str, user: str, home: Home) -> None:
        if self._cell.is_connected(other):
            with suppress(ApiError):
                await self._send(other, user, home)
                return
        await self._cell.commit(partition_of(user), partial(_mark_unsent, user, other))
        self._complete.get(other, set()).discard(partition_of(user))

    async def _send_stored(self, other: str, partitions: list[int]) -> None:
        if not partitions:
            return
        cell = self._cell
        scan = partial(id_scans.with_marker, subject=SubjectPrefix.UNSENT_NOTE + other)
        for found in await cell.scanner.run(partitions, scan):
            for user in map(public, found):
                if record := await records.load(cell.service, user):
                    await self._send(other, user, record.home)
                await cell.commit(partition_of(user), partial(_mark_sent, user, other))

    async def _note_here(self, request: tuple[str, Home], peer: str) -> bool:
        user, home = request
        cell = self._cell
        await self._homes.learn(user, home)
        record = await records.load(cell.service, user)
        if record is None or not record.has_copy_in(cell.name):  # or the note would pass for a placement here
            await cell.commit(partition_of(user), partial(records.note_placed, cell.name, user))
        return True
