"""Notes in every cell which users a backend has placed. The notes count while a user's home is down, and after its restore."""

import asyncio
from contextlib import suppress
from functools import partial
from typing import Final

from agent.cells.cell import Cell
from agent.cells.directory import records
from agent.cells.directory.homes import SEARCH_S, Homes
from agent.cells.directory.records import Home
from agent.cells.directory.second_homes import DESCRIBE
from agent.core.replication.partitions import partition_of
from agent.documents.interface.owners import Operation
from agent.runtime.api.errors import ApiError
from agent.runtime.ticks import next_tick

INTERVAL_S: Final = 1.0

_NOTE: Final = Operation("cells.note_placed", tuple[str, Home], bool)


class Placements:
    def __init__(self, cell: Cell, homes: Homes) -> None:
        self._cell = cell
        self._homes = homes
        self._unsent: dict[str, dict[str, Home]] = {}
        """By cell, the users whose notes it has missed."""
        cell.forwarder.handle(_NOTE, self._note_here)

    async def announce(self, user: str, home: Home) -> None:
        """Send a note to the connected cells now, and to the others later."""
        cell = self._cell
        for other in cell.others:
            self._unsent.setdefault(other, {})[user] = home
        await asyncio.gather(*(self._send(other, {user: home}) for other in filter(cell.is_connected, cell.others)))

    async def run(self) -> None:
        """Send the missed notes. Runs until cancelled."""
        while True:
            await next_tick(INTERVAL_S)
            for other in filter(self._cell.is_connected, list(self._unsent)):
                await self._send(other, dict(self._unsent[other]))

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

    async def _send(self, other: str, homes: dict[str, Home]) -> None:
        with suppress(ApiError):  # the next tick tries again
            for user, home in homes.items():
                await self._cell.call(other, partition_of(user), _NOTE, (user, home), self._cell.now() + SEARCH_S)
                self._unsent[other].pop(user, None)

    async def _note_here(self, request: tuple[str, Home], peer: str) -> bool:
        user, home = request
        cell = self._cell
        await self._homes.learn(user, home)
        record = await records.load(cell.service, user)
        if record is None or not record.has_copy_in(cell.name):  # or the note would pass for a placement here
            await cell.commit(partition_of(user), partial(records.note_placed, cell.name, user))
        return True
