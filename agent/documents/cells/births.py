"""Notices that a cell has come back with an empty store, so that it does not serve its users as new ones.

A cell's *birth* is the time at which its first store was created. It is stored with the documents, so backups and replicas have it too.
Each cell remembers the others' births. A cell that is younger than another remembers it has lost its data.
"""

import asyncio
from contextlib import suppress
from functools import partial
from itertools import count
from math import inf
from typing import Final

from msgspec import Struct

from agent.documents.cells.store import CellStore
from agent.documents.cells.summary import load_summary, set_summary
from agent.documents.interface.jobs import Phase, Replica
from agent.documents.interface.owners import Operation
from agent.documents.interface.service import NotOwnerError
from agent.runtime.api.errors import ApiError
from agent.runtime.ticks import next_tick

INTERVAL_S: Final = 1.0
AGREEMENT_TICKS: Final = 10
"""How long an agreement holds. The other cell may not know this one's birth after a restore."""
CALL_S: Final = 2.0
_PARTITION: Final = 0


class _Birth(Struct, frozen=True, array_like=True):
    cell: str
    time: float


_BIRTH: Final = Operation("cells.birth", _Birth, float)
"""Stores a cell's birth unless an earlier one is stored, and returns the stored one. A time of `inf` stands for this store's creation."""
ACCEPT_EMPTY: Final = Operation("cells.accept_empty", str, bool)
"""Gives up the lost data of the cell that runs it. Returns whether it had come back empty."""


def _store_births(births: dict[str, float], replica: Replica) -> None:
    set_summary(replica, _PARTITION, "births", sorted(births.items()))


class Births:
    """Methods raise ApiError."""

    def __init__(self, cell: CellStore) -> None:
        self._cell = cell
        self._agreeing: set[str] = set()
        """The cells that remember this one's birth as it does."""
        self._writing = asyncio.Lock()
        cell.forwarder.handle(_BIRTH, self._note_here)
        cell.forwarder.handle(ACCEPT_EMPTY, self._accept_here)

    async def check(self) -> None:
        """Compare births with the connected cells that have yet to agree. One that does not respond stops nothing."""
        cell = self._cell
        unchecked = [other for other in cell.others if other not in self._agreeing and cell.is_connected(other)]
        if not unchecked or not cell.is_home_region:
            return
        with suppress(ApiError, NotOwnerError):
            await asyncio.gather(*map(self._compare_with, unchecked))

    async def run(self) -> None:
        """Runs until cancelled."""
        for tick in count(1):
            await next_tick(INTERVAL_S)
            if tick % AGREEMENT_TICKS == 0:
                self._agreeing.clear()
            if self._cell.service.has_joined:
                await self.check()
                await self.forget_removed()

    async def forget_removed(self) -> None:
        """A cell that has been removed may return under its name, with an empty store."""
        cell = self._cell
        self._agreeing.intersection_update(cell.others)
        if cell.is_home_region and cell.service.serves(_PARTITION):
            with suppress(ApiError, NotOwnerError):  # the next tick tries again
                await self._store()

    async def _own_birth(self, time: float = inf) -> float:
        cell = self._cell
        return await cell.call_here(_PARTITION, _BIRTH, _Birth(cell.name, time), cell.now() + CALL_S)

    async def _remembered_by(self, other: str, own: float) -> float:
        cell = self._cell
        return await cell.call(other, _PARTITION, _BIRTH, _Birth(cell.name, own), cell.now() + CALL_S)

    async def _compare_with(self, other: str) -> None:
        own = await self._own_birth()
        if await self._remembered_by(other, own) < own:
            if not self._cell.remembered_as_older_by:
                self._cell.service.log.error("cell_came_back_empty", text="restore its backup; until then, its users get 503")
            self._cell.remembered_as_older_by.add(other)
        else:
            self._cell.remembered_as_older_by.discard(other)
            self._agreeing.add(other)

    async def _accept_here(self, name: str, peer: str) -> bool:
        await self.check()
        others = sorted(self._cell.remembered_as_older_by)
        for other in others:
            await self._own_birth(await self._remembered_by(other, await self._own_birth()))
        await self.check()
        return bool(others)

    async def _note_here(self, birth: _Birth, peer: str) -> float:
        cell = self._cell
        await cell.service.wait_joined(cell.now())
        if not cell.is_home_region or cell.has_earlier_data() or birth.cell not in cell.config.members:
            raise cell.unavailable(f"cannot record the birth of {birth.cell}")
        return (await self._store(birth))[birth.cell]

    async def _store(self, birth: _Birth | None = None) -> dict[str, float]:
        """Add a birth, and drop those of removed cells."""
        cell = self._cell
        async with self._writing:
            stored = dict((await load_summary(cell.service, _PARTITION)).births)
            births = {name: time for name, time in stored.items() if name in cell.config.members}
            if birth is not None:
                births[birth.cell] = min(births.get(birth.cell, inf), birth.time)
                if births[birth.cell] == inf:
                    births[birth.cell] = await cell.service.on_replica(_PARTITION, lambda replica: replica.store.created)
            if births != stored:
                await cell.service.wait_verified()  # `cell.commit` would refuse a cell that came back empty
                await cell.service.on_replica(_PARTITION, partial(_store_births, births), Phase.WRITE, [], fresh=True)
            return births
