"""Makes a cell agree with the others about homes after a restore or a failover has undone some of its records.

Either gives the store a new ID. Each partition then reads the other cells' records once, and until it is done, each request asks about
its own name. A name that had left is handed over again, which delivers its `late_writes` and removes the restored copy.

If the backup lacks a name that had arrived, the name is *lost*: its requests fail until a restored former home hands it over again,
it is erased, or an operator accepts the loss. A chat that arrived for its owner's first message is not: what she has said in it is
younger than the backup, like any other write that the restore has undone.
"""

import asyncio
import shlex
import time
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec.structs import replace

from agent.documents.cells import restore_gate
from agent.documents.cells.births import Births
from agent.documents.cells.missed_erasures import MissedErasures
from agent.documents.cells.summary import set_summary
from agent.documents.interface.jobs import Replica
from agent.documents.interface.owners import Operation
from agent.documents.interface.service import NotOwnerError
from agent.documents.interface.subjects import erasure_state
from agent.documents.replication.core.partitions import partition_of
from agent.roleplay.cells.cell import Cell
from agent.roleplay.cells.directory import records
from agent.roleplay.cells.directory.census import RecordPage, homes_in, pages_in
from agent.roleplay.cells.directory.detached import send_detached_chats
from agent.roleplay.cells.directory.homes import Homes
from agent.roleplay.cells.directory.records import Home, Record, Stage
from agent.roleplay.cells.directory.second_homes import SecondHomes
from agent.roleplay.cells.names import has_prefix, name_in
from agent.runtime.api.errors import NO, ApiError
from agent.runtime.ticks import next_tick

INTERVAL_S: Final = 1.0
LOOKUP_S: Final = 3.0

RECORD: Final[Operation[str, Record | None]] = Operation("cells.record", str, Record | None)  # type: ignore[arg-type]
DATA_LOST: Final = "user_data_lost"


def data_lost(name: str, cell: str) -> ApiError:
    """Return the error for a request about a lost name."""
    detail = (
        f"cell {cell} was restored without the data of {name}, who had moved in; restore the former cell's backup, "
        f"or give the data up with `pilotfish cells move {shlex.quote(name)} --to {cell} --accept-loss`"
    )
    return ApiError(409, DATA_LOST, detail, NO)


async def settle_if_erased(cell: Cell, name: str) -> bool:
    """Serve a lost name again if an erasure covers all that it lacks. Returns False if it stays lost."""

    def settle(replica: Replica) -> bool:
        record = records.read(replica, records.key_of(name))
        if record is None or not record.lost_at:
            return True
        if erasure_state(replica, name).requested_at < record.lost_at:
            return False
        records.store(replica, cell.name, name, Record(record.home))
        return True

    return await cell.commit(partition_of(name), settle)


class Recovery:
    """Call the methods at the name's owner."""

    def __init__(self, cell: Cell, homes: Homes, births: Births) -> None:
        self._births = births
        self._cell = cell
        self._service = cell.service
        self._homes = homes
        self._erasures = MissedErasures(cell)
        self._second_homes = SecondHomes(cell, homes)
        self._unread: dict[tuple[str, int], set[str]] = {}
        """By store and partition, the cells whose records have yet to be compared."""
        self._unfinished: set[tuple[str, int]] = set()
        """The stores and partitions whose summaries have yet to say that they are compared."""
        self._claimed: set[int] = set()
        cell.forwarder.handle(RECORD, self._record_here)

    async def check(self, name: str, timeout_s: float) -> bool:
        """Correct the records of a name and its prefix if they may have been restored.

        A cell that does not respond cannot stop the request. Returns False if there was one.
        """
        unread = await self._unread_cells(partition_of(name))
        if not unread:
            return True
        await self._births.check()
        self._cell.refuse_unusable_store()
        return all(await asyncio.gather(*(self._check(one, unread, timeout_s) for one in {name, name_in(name)})))

    async def _check(self, name: str, unread: set[str], timeout_s: float) -> bool:
        deadline = self._cell.now() + min(timeout_s / 2, LOOKUP_S)
        erasures = (self._erasures.learn_one(other, name, deadline) for other in unread)
        lookups = (self._record_in(other, name, timeout_s / 2) for other in unread)
        found = await asyncio.gather(*lookups, *erasures)
        if homes := [record.home for record in found if isinstance(record, Record)]:
            await self._correct(name, max(homes))
        return not any(isinstance(record, ApiError) for record in found)

    async def refuse_lost(self, name: str) -> None:
        """Raise ApiError for a lost name, unless it has been erased since and so lacks nothing."""
        if not await settle_if_erased(self._cell, name):
            raise data_lost(name, self._cell.name)

    async def reclaim(self, name: str, home: Home, timeout_s: float) -> None:
        """Become the `home` that another cell has reported, if no cell has the name's data left to hand over."""
        cell = self._cell
        if cell.obstacle():
            return
        others = cell.others
        found = await asyncio.gather(*(self._record_in(other, name, timeout_s) for other in others))
        newest = max((record.home for record in found if isinstance(record, Record)), default=home)
        if newest.epoch > home.epoch and newest.cell != cell.name:  # the backup also lacks the name's departure
            await self._correct(name, newest)
            await self._homes.learn(name, newest)
            return
        moved_at = time.time()
        precedes_owner = False
        for other, record in zip(others, found, strict=True):
            if isinstance(record, ApiError):
                return
            if record is not None and (record.stage == Stage.LEFT or record.home.cell == other or record.home.epoch > home.epoch):
                return
            if record is not None and record.left_at and record.home.epoch == home.epoch:
                moved_at = record.left_at
                precedes_owner = record.precedes_owner
        stored = await records.load(self._service, name)
        has_copy = await self._has_copy(name, stored)
        if has_copy:
            reclaimed = records.settled(home, stored.copy_epoch if stored else 0)
        else:
            reclaimed = Record(home, lost_at=0.0 if precedes_owner else moved_at)
        is_stored = await cell.commit(partition_of(name), partial(self._store_if_newer, name, reclaimed))
        if is_stored and (has_copy or not await settle_if_erased(cell, name)):
            self._service.log.warning("cell_arrival_lost", user=name, has_earlier_copy=has_copy)

    async def run(self) -> None:
        """Runs until cancelled."""
        while True:
            await next_tick(INTERVAL_S)
            cell = self._cell
            if not self._service.has_joined or not cell.is_home_region or cell.store_problem():
                continue
            owned = sorted(self._service.state.owned)
            connected = set(filter(cell.is_connected, cell.others))
            for other in sorted(connected):
                with suppress(ApiError, NotOwnerError):  # the next tick tries again
                    await self._compare_with(other, owned)
            with suppress(ApiError, NotOwnerError):
                compared = [partition for partition in owned if not await self._unread_cells(partition)]
                await restore_gate.note_learned(cell, compared)
            for partition in owned:
                with suppress(ApiError, NotOwnerError):
                    await self._finish(partition, connected)
            with suppress(ApiError, NotOwnerError):
                await self._claim_unwritten()

    def unclaimed_partitions(self) -> set[int]:
        """Return the partitions in which this cell is closed, but may be the home of names that it has no record of."""
        cell = self._cell
        if cell.is_directory or not cell.is_home_region or cell.config.members[cell.name].capacity:
            self._claimed.clear()
            return set()
        return set(self._service.state.owned) - self._claimed

    async def _claim_unwritten(self) -> None:
        """Learn the names whose first write never arrived. Otherwise no move would take them out before the cell is removed."""
        cell = self._cell
        for partition in sorted(self.unclaimed_partitions()):
            async for name, home in homes_in(cell, cell.config.directory, partition):
                if home.is_same(Home(0, cell.name)):
                    await self._homes.accept(name, home, cell.now() + LOOKUP_S, may_place=False)
            self._claimed.add(partition)

    async def _unread_cells(self, partition: int) -> set[str]:
        cell = self._cell
        if not cell.is_home_region or not cell.others:
            return set()
        store = self._service.state.id
        if (store, partition) not in self._unread:
            summary = await records.load_summary(self._service, partition)
            self._unread.setdefault((store, partition), set() if summary.compared == store else set(cell.others))
            if summary.compared != store:
                self._unfinished.add((store, partition))
        return self._unread[store, partition].intersection(cell.others)

    async def _compare_with(self, other: str, owned: list[int]) -> None:
        store = self._service.state.id
        partitions = [partition for partition in owned if other in await self._unread_cells(partition)]
        if not partitions or store != self._service.state.id:
            return
        await self._births.check()
        self._cell.refuse_unusable_store()
        await self._erasures.learn_all(other, partitions)
        for partition in partitions:
            with suppress(ApiError, NotOwnerError):  # one of its owners may be down
                await self._compare_records(other, partition)
                self._unread[store, partition].discard(other)

    async def _compare_records(self, other: str, partition: int) -> None:
        cell = self._cell
        homes: dict[str, Home] = {}
        async for page in pages_in(cell, other, partition):
            if page.revocations:
                await cell.commit(partition, partial(records.note_revocations, page.revocations))
            for name, home in page.homes.items():
                if home.epoch or (cell.is_directory and home.cell == other):
                    await self._correct(name, home)
            await self._learn_placements(page)
            homes |= page.homes
        if other == cell.config.directory:
            await self._second_homes.register(partition, homes)
        if cell.is_directory:
            for prefix in sorted(set(map(name_in, filter(has_prefix, homes)))):
                await self._restore_prefix(prefix)

    async def _restore_prefix(self, prefix: str) -> None:
        """Give a prefix a home that knows its detached chats, since other cells reach them only through it."""
        cell = self._cell
        record = await records.load(self._service, prefix)
        known = record.home if record else None
        home = await self._homes.search(prefix, beyond=known) or known
        if home is None or (known is None and not home.epoch):
            wanted = home.cell if home and home.cell in cell.others else cell.name
            home = await self._homes.claim(prefix, wanted, cell.now() + LOOKUP_S)
        if home.cell in cell.others:
            await send_detached_chats(cell, prefix, home.cell)

    async def _learn_placements(self, page: RecordPage) -> None:
        """Store which users have been placed since the backup."""
        cell = self._cell
        for user in page.placed:
            home = page.homes.get(user)
            if home is None:
                continue
            record = await records.load(self._service, user)
            if record is not None and record.has_copy_in(cell.name) and not home.cell == record.home.cell == cell.name:
                continue  # the note would pass for a placement here
            if not (await records.load_tenancy(self._service, user)).is_placed:
                if not home.epoch:
                    await self._homes.accept(user, home, cell.now() + LOOKUP_S, may_place=True)
                await cell.commit(partition_of(user), partial(records.note_placed, cell.name, user))

    async def _finish(self, partition: int, connected: set[str]) -> None:
        """Search for second homes, and store the end of the comparison."""
        cell = self._cell
        store = self._service.state.id
        unread = await self._unread_cells(partition)
        if cell.is_directory:
            await self._second_homes.search(partition, connected - unread)
        if not unread and (store, partition) in self._unfinished:
            await cell.commit(partition, partial(set_summary, partition=partition, field="compared", value=store))
            self._unfinished.discard((store, partition))

    async def _correct(self, name: str, home: Home) -> None:
        """A home is the first to know of the next one, so only a restored home can learn that from another cell."""
        cell = self._cell
        record = await records.load(self._service, name)
        if record is not None and record.home.epoch >= home.epoch:
            return
        is_leaving = record is not None and record.stage == Stage.LEFT
        if home.epoch and home.cell == cell.name:
            await self.reclaim(name, home, LOOKUP_S)
        elif home.epoch and record is not None and record.lost_at:
            await self._homes.learn(name, home)  # an empty copy must not pass for the data
        elif home.epoch and (is_leaving or await self._has_copy(name, record)):
            left = records.departed(home, self._service.state.id, record.copy_epoch if record else 0)
            if record is not None and record.late_writer:
                left = replace(left, late_writer=record.late_writer, is_duplicate=record.is_duplicate)
            is_member = home.cell in cell.config.members  # otherwise the name has moved on, and its present cell reports that
            if is_member and await cell.commit(partition_of(name), partial(self._store_if_newer, name, left)):
                self._service.log.warning("cell_departure_repeated", user=name, cell=home.cell)
                self._homes.resume_move(name)
        elif record is None and has_prefix(name):  # this cell may be the prefix's home
            await cell.commit(partition_of(name), partial(self._store_if_newer, name, Record(home)))
        elif cell.is_directory or record is not None:  # outdated records could lead in a circle
            await self._homes.learn(name, home)

    async def _has_copy(self, name: str, record: Record | None) -> bool:
        """Return whether the backup had all of a name's data, as it was at that time."""
        if record is not None:
            is_handed_over_again = record.late_writer == self._service.state.id
            was_here = record.stage == Stage.ARRIVED or is_handed_over_again or record.home.cell == self._cell.name
            return was_here and not record.lost_at
        if has_prefix(name):  # a backup from before it was detached
            prefix = await records.load(self._service, name_in(name))
            is_leaving = prefix is not None and prefix.stage == Stage.LEFT
            had_prefix = is_leaving or await self._has_copy(name_in(name), prefix)
            return had_prefix and bool(await self._cell.documents_of(name))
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
