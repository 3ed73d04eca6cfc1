"""Makes a cell agree with the others about homes after a restore or a failover has undone some of its records.

Either gives the store a new ID. Each partition then reads the other cells' records once, and until it is done, each request asks about
its own name. A name that had left is handed over again, which delivers its `late_writes` and removes the restored copy.

If the backup lacks a name that had arrived, the name is *lost*: its requests fail until a restored former home hands it over again,
it is erased, or an operator accepts the loss. If a restored directory has given a name a second home, that one merges into the first.
"""

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from agent.cells.cell import Cell
from agent.cells.directory import records
from agent.cells.directory.census import RECORDS, Cursor
from agent.cells.directory.homes import Homes
from agent.cells.directory.records import Home, Record, Stage
from agent.core.replication.partitions import partition_of
from agent.documents.interface.jobs import Replica
from agent.documents.interface.owners import Operation
from agent.documents.interface.service import NotOwnerError
from agent.documents.interface.subjects import erasure_state
from agent.runtime.api.errors import NO, ApiError
from agent.runtime.ticks import next_tick

INTERVAL_S: Final = 1.0
LOOKUP_S: Final = 3.0
PAGE_S: Final = 10.0
PAUSE_S: Final = 0.05

RECORD: Final[Operation[str, Record | None]] = Operation("cells.record", str, Record | None)  # type: ignore[arg-type]
_MERGE_HOME: Final = Operation("cells.merge_home", tuple[str, str], bool)
"""Takes a name and the cell of its first home, and runs at its second home."""
DATA_LOST: Final = "user_data_lost"


def data_lost(name: str, cell: str) -> ApiError:
    """Return the error for a request about a lost name."""
    detail = (
        f"cell {cell} was restored without the data of {name}, who had moved in; restore the former cell's backup, "
        f"or give the data up with `pilotfish cells move USER --to {cell} --accept-loss`"
    )
    return ApiError(409, DATA_LOST, detail, NO)


class Recovery:
    """`resume_move` continues the move that a name's record describes. Call the methods at the name's owner."""

    def __init__(self, cell: Cell, homes: Homes, resume_move: Callable[[str], object]) -> None:
        self._cell = cell
        self._service = cell.service
        self._homes = homes
        self._resume_move = resume_move
        self._unread: dict[tuple[str, int], set[str]] = {}
        """By store and partition, the cells whose records have yet to be compared."""
        cell.forwarder.handle(RECORD, self._record_here)
        cell.forwarder.handle(_MERGE_HOME, self._merge_home)

    async def check(self, name: str, timeout_s: float) -> None:
        """Correct the name's record if it may have been restored. A cell that does not respond cannot stop the request."""
        unread = await self._unread_cells(partition_of(name))
        if not unread:
            return
        found = await asyncio.gather(*(self._record_in(other, name, timeout_s / 2) for other in unread))
        if homes := [record.home for record in found if isinstance(record, Record)]:
            await self._correct(name, max(homes))

    async def refuse_lost(self, name: str) -> None:
        """Raise ApiError for a lost name, unless it has been erased since and so lacks nothing."""

        def settle_if_erased(replica: Replica) -> bool:
            record = records.read(replica, records.key_of(name))
            if record is None or not record.lost_at:
                return True
            if erasure_state(replica, name).requested_at < record.lost_at:
                return False
            records.store(replica, self._cell.name, name, Record(record.home))
            return True

        if not await self._cell.commit(partition_of(name), settle_if_erased):
            raise data_lost(name, self._cell.name)

    async def reclaim(self, name: str, home: Home, timeout_s: float) -> None:
        """Become the `home` that another cell has reported, if no cell has the name's data left to hand over."""
        cell = self._cell
        if cell.obstacle():
            return
        others = cell.others
        found = await asyncio.gather(*(self._record_in(other, name, timeout_s) for other in others))
        for other, record in zip(others, found, strict=True):
            if isinstance(record, ApiError):
                return
            if record is not None and (record.stage == Stage.LEFT or record.home.cell == other or record.home.epoch > home.epoch):
                return
        stored = await records.load(self._service, name)
        reclaimed = Record(home, lost_at=0.0 if await self._has_copy(name, stored) else time.time())
        if await cell.commit(partition_of(name), partial(self._store_if_newer, name, reclaimed)):
            self._service.log.warning("cell_arrival_lost", user=name, has_earlier_copy=not reclaimed.lost_at)

    async def run(self) -> None:
        """Runs until cancelled."""
        while True:
            await next_tick(INTERVAL_S)
            for partition in sorted(self._service.state.owned if self._service.has_joined else ()):
                with suppress(ApiError, NotOwnerError):  # the next tick tries again
                    await self._compare_partition(partition)

    async def _unread_cells(self, partition: int) -> set[str]:
        cell = self._cell
        if not cell.is_home_region or not cell.others:
            return set()
        store = self._service.state.id
        if (store, partition) not in self._unread:
            summary = await records.load_summary(self._service, partition)
            self._unread.setdefault((store, partition), set() if summary.compared == store else set(cell.others))
        return self._unread[store, partition].intersection(cell.others)

    async def _compare_partition(self, partition: int) -> None:
        cell = self._cell
        store = self._service.state.id
        cell.refuse_earlier_data()
        for other in filter(cell.is_connected, await self._unread_cells(partition)):
            await self._compare_with(other, partition)
            self._unread[store, partition].discard(other)
            if not await self._unread_cells(partition):
                await cell.commit(partition, partial(records.set_summary, partition=partition, field="compared", value=store))

    async def _compare_with(self, other: str, partition: int) -> None:
        cell = self._cell
        after = ""
        while True:
            page = await cell.call(other, partition, RECORDS, Cursor(partition, after), cell.now() + PAGE_S)
            for name, home in page.homes.items():
                if home.epoch or (cell.is_directory and home.cell == other):
                    await self._correct(name, home)
                if cell.is_directory and (home.epoch, home.cell) == (0, other):
                    await self._end_second_home(name, other)
            if not page.last:
                return
            after = page.last
            await asyncio.sleep(PAUSE_S)

    async def _correct(self, name: str, home: Home) -> None:
        """A home is the first to know of the next one, so only a restored home can learn that from another cell."""
        cell = self._cell
        record = await records.load(self._service, name)
        if record is not None and record.home.epoch >= home.epoch:
            return
        if home.epoch and home.cell == cell.name:
            await self.reclaim(name, home, LOOKUP_S)
        elif home.epoch and record is not None and record.lost_at:
            await self._homes.learn(name, home)  # an empty copy must not pass for the data
        elif home.epoch and await self._was_here(name, record):
            left = Record(home, stage=Stage.LEFT, target=home.cell, late_writer=self._service.state.id)
            is_member = home.cell in cell.config.members  # otherwise the name has moved on, and its present cell reports that
            if is_member and await cell.commit(partition_of(name), partial(self._store_if_newer, name, left)):
                self._service.log.warning("cell_departure_repeated", user=name, cell=home.cell)
                self._resume_move(name)
        elif cell.is_directory:
            await self._homes.learn(name, home)

    async def _end_second_home(self, name: str, first: str) -> None:
        """Have a name merged into the cell `first`, if this directory has also placed it elsewhere."""
        cell = self._cell
        record = await records.load(self._service, name)
        if record is None or record.home.epoch or record.home.cell == first:
            return
        if record.home.cell in cell.config.members:
            await cell.call(record.home.cell, partition_of(name), _MERGE_HOME, (name, first), cell.now() + PAGE_S)

    async def _merge_home(self, request: tuple[str, str], peer: str) -> bool:
        """Hand a name over to its first home. The new epoch corrects every cell that has learned of this one."""
        name, first = request
        self._cell.require_authority()
        writer = self._service.state.id
        left = Record(Home(1, first), stage=Stage.LEFT, target=first, late_writer=writer, is_duplicate=True)
        if await self._cell.commit(partition_of(name), partial(self._store_if_newer, name, left)):
            self._service.log.warning("cell_second_home", user=name, cell=first)
            self._resume_move(name)
        return True

    async def _has_copy(self, name: str, record: Record | None) -> bool:
        """Return whether the backup had all of a name's data, as it was at that time."""
        if record is not None and record.lost_at:
            return False
        has_arrived = record is not None and record.stage == Stage.ARRIVED
        return has_arrived or await self._was_here(name, record)

    async def _was_here(self, name: str, record: Record | None) -> bool:
        if record is not None:
            return record.home.cell == self._cell.name
        return self._cell.is_directory and bool(await self._cell.documents_of(name))  # a backup from before there were cells

    def _store_if_newer(self, name: str, record: Record, replica: Replica) -> bool:
        stored = records.read(replica, records.key_of(name))
        if stored is not None and stored.home.epoch >= record.home.epoch:
            return False
        records.store(replica, self._cell.name, name, record)
        return True

    async def _record_in(self, other: str, name: str, timeout_s: float) -> Record | ApiError | None:
        try:
            return await self._cell.call(other, partition_of(name), RECORD, name, self._cell.now() + min(timeout_s, LOOKUP_S))
        except ApiError as error:
            return error

    async def _record_here(self, name: str, peer: str) -> Record | None:
        await self._service.wait_joined(self._cell.now())
        return await records.load(self._service, name)
