"""Finds the names with two homes, which a restored directory can create while it is cut off.

The directory compares each cell's residents with its own records, once for each store. The home that has
moved less often merges into the other, and among equals the directory's choice merges into the earlier one,
unless a backend has placed the user, or the name's owner, only there. A restored cell can also bring back a name
that was forgotten since. If that has a new owner, it stays hers. `late_writes` keeps two owners' documents apart.
"""

from functools import partial
from typing import Final

from agent.documents.cells.summary import set_summary
from agent.documents.interface.owners import Operation
from agent.documents.replication.core.partitions import partition_of
from agent.roleplay.cells.cell import Cell
from agent.roleplay.cells.directory import records
from agent.roleplay.cells.directory.census import PAGE_S, homes_in
from agent.roleplay.cells.directory.homes import Homes
from agent.roleplay.cells.directory.records import Home
from agent.roleplay.cells.directory.tenancy import Author

_MERGE: Final = Operation("cells.merge_home", tuple[str, Home, bool], bool)
"""Runs `Homes.give_up` in the cell that may be a second home."""
_REGISTER: Final = Operation("cells.register_home", tuple[str, Home], bool)
DESCRIBE: Final = Operation("cells.author", str, Author)
OWNER_OF: Final = Operation("cells.private.user", str, str)


async def owner_in(cell: Cell, other: str, name: str) -> str:
    """Return the owner of a cell's copy of a name. Empty unless that is private."""
    return await cell.call(other, partition_of(name), OWNER_OF, name, cell.now() + PAGE_S)


class SecondHomes:
    """Methods raise ApiError or NotOwnerError."""

    def __init__(self, cell: Cell, homes: Homes) -> None:
        self._cell = cell
        self._homes = homes
        self._searched: dict[tuple[str, int], set[str]] = {}
        """By store and partition, the cells of the last search."""
        cell.forwarder.handle(_MERGE, self._merge_here)
        cell.forwarder.handle(_REGISTER, self._register_here)

    async def register(self, partition: int, in_directory: dict[str, Home]) -> None:
        """Correct the first homes in a restored cell that the directory has forgotten or decided again."""
        cell = self._cell
        async for name, home in homes_in(cell, cell.name, partition):
            if home.epoch or home.is_same(in_directory.get(name)):
                continue
            if home.cell != cell.name:
                if not (await records.load_tenancy(cell.service, name)).is_placed:  # the directory may be restored too
                    await self._homes.unlearn(name, home)
                continue
            await cell.call(cell.config.directory, partition, _REGISTER, (name, home), cell.now() + PAGE_S)

    async def _register_here(self, request: tuple[str, Home], peer: str) -> bool:
        name, home = request
        await self._homes.claim(name, home.cell, self._cell.now() + PAGE_S)
        await self._compare(name, home, is_restored=True)
        return True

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
                mark = partial(set_summary, partition=partition, field="searched", value=store)
                await cell.commit(partition, mark)
        self._searched[store, partition] = cells

    async def _compare(self, name: str, claimed: Home, *, is_restored: bool = False) -> None:
        cell = self._cell
        record = await records.load(cell.service, name)
        if record is None or record.home.cell == claimed.cell or record.home.cell not in cell.config.members:
            return
        older, newer = sorted((record.home, claimed), key=lambda home: home.epoch)
        is_duplicate = older.epoch == newer.epoch
        if is_duplicate:
            if await self._directory_wins(name, record.home, claimed, is_restored=is_restored):
                older, newer = newer, older
            newer = Home(newer.epoch + 1, newer.cell)  # corrects every cell that has learned of the other
        await cell.call(older.cell, partition_of(name), _MERGE, (name, newer, is_duplicate), cell.now() + PAGE_S)

    async def _directory_wins(self, name: str, chosen: Home, claimed: Home, *, is_restored: bool) -> bool:
        """Return whether the home that the directory has chosen keeps a name, although the claimed one is earlier."""
        owner = await owner_in(self._cell, chosen.cell, name)
        earlier_owner = await owner_in(self._cell, claimed.cell, name)
        if is_restored and owner not in ("", earlier_owner):
            return not await self._is_placed(name, claimed)
        is_placed = await self._is_placed(owner or name, chosen)
        return is_placed and not await self._is_placed(earlier_owner or name, claimed)

    async def _is_placed(self, name: str, home: Home) -> bool:
        return (await self._cell.call(home.cell, partition_of(name), DESCRIBE, name, self._cell.now() + PAGE_S)).is_placed

    async def _merge_here(self, request: tuple[str, Home, bool], peer: str) -> bool:
        name, home, is_duplicate = request
        self._cell.require_authority()
        return await self._homes.give_up(name, home, is_duplicate=is_duplicate)
