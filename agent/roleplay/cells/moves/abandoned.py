"""Removes the copy of a move that no source will finish, because one of the two cells was restored meanwhile."""

from contextlib import suppress
from functools import partial
from typing import Final

from msgspec.structs import replace

from agent.documents.interface.scans import id_scans
from agent.documents.interface.service import NotOwnerError
from agent.documents.keys import public
from agent.documents.replication.core.partitions import partition_of
from agent.documents.stored_names import SubjectPrefix
from agent.roleplay.cells.cell import Cell
from agent.roleplay.cells.directory import records
from agent.roleplay.cells.directory.records import INCOMING, Home, Record, Stage
from agent.roleplay.cells.moves.late_writes import send_late_writes
from agent.roleplay.cells.moves.recovery import LOOKUP_S, RECORD
from agent.roleplay.cells.moves.removal import remove_documents
from agent.roleplay.cells.moves.source import change_record, check_unchanged
from agent.runtime.api.errors import ApiError
from agent.runtime.ticks import next_tick

INTERVAL_S: Final = 30.0


async def remove_abandoned_copies(cell: Cell) -> None:
    """Check each move that is arriving. Runs until cancelled."""
    scan = partial(id_scans.with_marker, subject=SubjectPrefix.MOVING)
    while True:
        await next_tick(INTERVAL_S)
        owned = sorted(cell.service.state.owned)
        if not owned or not cell.others or cell.obstacle():
            continue
        with suppress(ApiError, NotOwnerError):  # the next tick tries again
            for found in await cell.scanner.run(owned, scan):
                for document in found:
                    await _remove_if_abandoned(cell, public(document))


async def _remove_if_abandoned(cell: Cell, name: str) -> None:
    record = await records.load(cell.service, name)
    if record is None or record.stage not in INCOMING:
        return
    at_home = await _settled_home(cell, name, record.home.epoch)
    if at_home is None:
        return
    if (at_home.copy_epoch, at_home.step) < (record.home.epoch, record.attempt):  # its backup is older than this copy
        await send_late_writes(cell, name, replace(record, target=at_home.home.cell, is_duplicate=True))
    record = await change_record(cell, name, record, replace(record, stage=Stage.ARRIVING))
    await remove_documents(cell, name, await cell.documents_of(name), partial(check_unchanged, name, record))
    await change_record(cell, name, record, Record(max(at_home.home, record.home)))


async def _settled_home(cell: Cell, name: str, epoch: int) -> Record | None:
    """Return the record at the name's home, unless that has lost the name or is moving it."""
    known: dict[str, Record] = {}
    for other in cell.others:
        if record := await cell.call(other, partition_of(name), RECORD, name, cell.now() + LOOKUP_S):
            known[other] = record
    newest = max([epoch, *(record.home.epoch for record in known.values())])
    for other, record in known.items():
        if not record.lost_at and record.stage == Stage.SETTLED and record.home.is_same(Home(newest, other)):
            return record
    return None
