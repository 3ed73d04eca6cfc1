"""Gives a record to every name that the directory's cell stored before there were cells, and a tenancy to
every name that any cell stored with version 0.6.

Until a partition is done, placing a new name searches it for data, and its users count only once they return.
"""

import asyncio
from contextlib import suppress
from functools import partial
from typing import Final

from agent.documents.cells.summary import set_summary
from agent.documents.interface.jobs import Need, Replica
from agent.documents.interface.scans import id_scans
from agent.documents.interface.service import NotOwnerError
from agent.documents.keys import DocumentKey
from agent.roleplay.cells import names
from agent.roleplay.cells.cell import Cell
from agent.roleplay.cells.directory import records
from agent.roleplay.cells.directory.records import Home, Record
from agent.roleplay.cells.ownership.private_names import PrivateNames
from agent.runtime.api.errors import ApiError
from agent.runtime.ticks import next_tick

INTERVAL_S: Final = 2.0
STEP_DOCUMENTS: Final = 64
PAUSE_S: Final = 0.02


async def adopt_all(cell: Cell, private_names: PrivateNames) -> None:
    """Runs until cancelled. It waits for a second cell: before that, some owners may still write without `cells`."""
    adopted: set[int] = set()
    while True:
        await next_tick(INTERVAL_S)
        pending = sorted(set(cell.service.state.owned) - adopted)
        if not pending or not any(map(cell.is_connected, cell.others)) or cell.obstacle():
            continue
        for partition in pending:
            with suppress(ApiError, NotOwnerError):  # the service logs storage failures
                await _adopt_partition(cell, private_names, partition)
                adopted.add(partition)


async def mark_as_cell(cell: Cell) -> None:
    """Mark any other cell's store at once, so that a restart does not take its documents for earlier ones."""
    service = cell.service
    await service.wait_for(lambda: service.has_joined, None)
    while cell.is_home_region and not service.state.has_received(records.COLLECTION):
        if service.serves(0):
            with suppress(ApiError, NotOwnerError):
                await _mark_adopted(cell, 0)
        await next_tick(INTERVAL_S)


async def _mark_adopted(cell: Cell, partition: int) -> None:
    await cell.commit(partition, partial(set_summary, partition=partition, field="is_adopted", value=True))


async def _adopt_partition(cell: Cell, private_names: PrivateNames, partition: int) -> None:
    if (await records.load_summary(cell.service, partition)).has_adopted_authors:
        return
    for collection in filter(names.has_names, cell.collections(partition)):
        after = ""
        while True:
            scan = partial(id_scans.following, collection=collection, after=after, limit=STEP_DOCUMENTS)
            (found,) = await cell.scanner.run([partition], scan)
            if not found:
                break
            await _adopt(cell, private_names, partition, [DocumentKey(collection, one) for one in found])
            after = found[-1]
            await asyncio.sleep(PAUSE_S)
    await _mark_adopted(cell, partition)
    await cell.commit(partition, partial(set_summary, partition=partition, field="has_adopted_authors", value=True))


async def _adopt(cell: Cell, private_names: PrivateNames, partition: int, keys: list[DocumentKey]) -> None:
    of_memories = await cell.service.inspect_each(list(filter(names.is_memory, keys)), names.stored_name)
    found = {*map(names.name_of, keys), *of_memories.value} - {""}
    found = {name for name in found if records.key_of(name).partition == partition}  # the others are left from the first layout

    def store_missing(replica: Replica) -> None:
        for name in found:
            if records.read(replica, records.key_of(name)) is None:
                records.store(replica, cell.name, name, Record(Home(0, cell.name), is_forgettable=True))

    if cell.is_directory:
        await cell.commit(partition, store_missing, [Need(records.key_of(name)) for name in found])
    for name in found:
        await private_names.adopt(name)
