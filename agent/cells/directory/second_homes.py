"""Finds the names with two homes, which a restored directory can create while it is cut off.

The directory compares each cell's residents with its own records, once for each store. The home that has
moved less often merges into the other, and among equals the directory's choice merges into the earlier one.
"""

from functools import partial
from typing import Final

from agent.cells.cell import Cell
from agent.cells.directory import records
from agent.cells.directory.census import PAGE_S, homes_in
from agent.cells.directory.homes import Homes
from agent.cells.directory.records import Home
from agent.core.replication.partitions import partition_of
from agent.documents.interface.owners import Operation

_MERGE: Final = Operation("cells.merge_home", tuple[str, Home, bool], bool)
"""Runs `Homes.give_up` in the cell that may be a second home."""


class SecondHomes:
    """Methods raise ApiError or NotOwnerError."""

    def __init__(self, cell: Cell, homes: Homes) -> None:
        self._cell = cell
        self._homes = homes
        self._searched: dict[tuple[str, int], set[str]] = {}
        """By store and partition, the cells of the last search."""
        cell.forwarder.handle(_MERGE, self._merge_here)

    async def search(self, partition: int, cells: set[str]) -> None:
        """Search the cells whose moves this directory has learned. A further one starts it again."""
        cell = self._cell
        store = cell.service.state.id
        if cells <= self._searched.get((store, partition), set()):
            return
        if (await records.load_summary(cell.service, partition)).searched != store:
            for other in sorted(cells):
                async for name, home in homes_in(cell, other, partition):
                    if home.cell == other:
                        await self._compare(name, home)
            if cells.issuperset(cell.others):
                mark = partial(records.set_summary, partition=partition, field="searched", value=store)
                await cell.commit(partition, mark)
        self._searched[store, partition] = cells

    async def _compare(self, name: str, claimed: Home) -> None:
        cell = self._cell
        record = await records.load(cell.service, name)
        if record is None or record.home.cell == claimed.cell or record.home.cell not in cell.config.members:
            return
        older, newer = sorted((record.home, claimed), key=lambda home: home.epoch)
        is_duplicate = older.epoch == newer.epoch
        if is_duplicate:
            newer = Home(newer.epoch + 1, newer.cell)  # corrects every cell that has learned of the other
        await cell.call(older.cell, partition_of(name), _MERGE, (name, newer, is_duplicate), cell.now() + PAGE_S)

    async def _merge_here(self, request: tuple[str, Home, bool], peer: str) -> bool:
        name, home, is_duplicate = request
        self._cell.require_authority()
        return await self._homes.give_up(name, home, is_duplicate=is_duplicate)
