"""Tells which listed cells have yet to start, so that a request to all cells need not wait for them.

Each cell stores the cells that it has met. It does so before it places or moves a name there, so a cell
that no other has met has no data. A new, upgraded or restored store cannot know, and counts every
listed cell as met.
"""

import asyncio
from contextlib import suppress
from functools import partial
from typing import Final

from agent.documents.cells.store import CellStore
from agent.documents.cells.summary import load_summary, set_summary
from agent.documents.interface.owners import Operation
from agent.documents.interface.service import NotOwnerError
from agent.runtime.api.errors import ApiError
from agent.runtime.ticks import next_tick

INTERVAL_S: Final = 2.0
CALL_S: Final = 2.0
_PARTITION: Final = 0

_MEET: Final = Operation("cells.meet", set[str], set[str])
"""Adds to the cells that this one has met, and returns them all."""


async def meet(cell: CellStore, other: str) -> None:
    """Store that another cell may get data. Raises ApiError."""
    if other in cell.met or other == cell.name:
        return
    met = await cell.call_here(_PARTITION, _MEET, {other}, cell.now() + CALL_S)
    cell.met |= met


async def started_cells(cell: CellStore) -> set[str]:
    """Return the cells that may have data. In doubt, that is all of them."""
    members = set(cell.config.members)
    absent = {other for other in cell.others if not cell.is_connected(other)}
    if not absent or cell.config.directory in absent or absent & cell.met:
        return members
    present = members - absent
    deadline = cell.now() + CALL_S
    calls = (cell.call(one, _PARTITION, _MEET, set(), deadline) for one in present)
    for met in await asyncio.gather(*calls, return_exceptions=True):
        if isinstance(met, BaseException):
            return members
        cell.met |= met
    return members if absent & cell.met else present


class MetCells:
    """Keeps the stored list, at the owner of the first partition."""

    def __init__(self, cell: CellStore) -> None:
        self._cell = cell
        self._writing = asyncio.Lock()
        cell.forwarder.handle(_MEET, self._meet_here)

    async def run(self) -> None:
        """Add each cell that connects, since the cell that moved names to it may be removed. Runs until cancelled."""
        cell = self._cell
        await cell.service.wait_for(lambda: cell.service.has_joined, None)
        while True:
            if cell.is_home_region and cell.service.serves(_PARTITION):
                with suppress(ApiError, NotOwnerError):  # the next tick tries again
                    await self._meet_here(set(filter(cell.is_connected, cell.others)), "")
            await next_tick(INTERVAL_S)

    async def _meet_here(self, cells: set[str], peer: str) -> set[str]:
        cell = self._cell
        if not cell.is_home_region or not cell.service.has_joined:
            return set(cell.config.members)
        async with self._writing:
            store = cell.service.state.id
            stored_by, stored = (await load_summary(cell.service, _PARTITION)).met
            met = cells.union(stored if stored_by == store else cell.config.members)
            if stored_by != store or stored != met:
                write = partial(set_summary, partition=_PARTITION, field="met", value=(store, sorted(met)))
                await cell.commit(_PARTITION, write)
            return met
