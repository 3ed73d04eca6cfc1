"""Removes a name's documents from a cell that is not their home, in steps between which other requests run."""

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Final

from agent.documents.crdt.partial import Selection
from agent.documents.erasure.removal import scrub_log
from agent.documents.erasure.scrubbing import scrub_document
from agent.documents.interface.jobs import Need, Replica
from agent.documents.interface.service import Changed, NotOwnerError, State
from agent.documents.keys import DocumentKey, public
from agent.documents.replication.core.partitions import partition_of
from agent.roleplay.cells.cell import Cell
from agent.roleplay.cells.directory import records
from agent.roleplay.cells.directory.records import Stage
from agent.roleplay.cells.moves import memory_ids, parcels
from agent.roleplay.cells.names import has_prefix
from agent.runtime.api.errors import ApiError
from agent.runtime.ticks import next_tick

STEP_DOCUMENTS: Final = 16
SCRUB_DELAY_S: Final = 2.0


def in_steps(keys: list[DocumentKey]) -> Iterator[list[DocumentKey]]:
    return (keys[start : start + STEP_DOCUMENTS] for start in range(0, len(keys), STEP_DOCUMENTS))


def needs_of(keys: list[DocumentKey]) -> list[Need]:
    return [Need(key, Selection()) for key in keys]


async def remove_documents(cell: Cell, name: str, keys: list[DocumentKey], guard: Callable[[Replica], object]) -> None:
    """Remove those of the documents that do not hold another user's memory.

    `guard` raises EditError to stop. It runs in each transaction, so a delayed step cannot remove a later copy.
    """
    for group in in_steps(keys):
        while group:
            removed = await cell.commit(group[0].partition, partial(_remove_some, name, group, guard), needs_of(group))
            del group[:removed]


def _remove_some(name: str, keys: list[DocumentKey], guard: Callable[[Replica], object], replica: Replica) -> int:
    """Returns how many of the documents are gone."""
    guard(replica)
    events = 0
    for index, key in enumerate(keys):
        if memory_ids.is_taken(replica, key, name):
            continue
        is_step_full = events >= parcels.PARCEL_ENTRIES
        events += sum(replica.load(key).event_counts.values())
        if is_step_full or not parcels.remove_some(replica, key):
            return index
    return len(keys)


class LogScrubber:
    """In a backup region, takes a name's text out of the change log once the home region's removal has arrived."""

    def __init__(self, cell: Cell) -> None:
        self._cell = cell
        self._changed: set[str] = set()
        """The names whose records have changed."""
        cell.service.change_listeners.append(self._on_changes)

    def _on_changes(self, changed: Changed | None, before: State) -> None:
        if not self._cell.is_home_region:
            self._changed.update(public(key.id) for key in changed or () if key.collection == records.COLLECTION)

    async def run(self) -> None:
        """Runs until cancelled. What a failure leaves in the log expires after `documents.history`."""
        while True:
            names, self._changed = self._changed, set()
            await next_tick(SCRUB_DELAY_S)  # a removal may be applied a moment after the record that follows it
            for name in filter(None, names):
                with suppress(ApiError, NotOwnerError):
                    await self._scrub(name)

    async def _scrub(self, name: str) -> None:
        cell = self._cell
        record = await records.load(cell.service, name)
        if record is None or not record.step or record.stage != Stage.SETTLED or record.home.cell == cell.name:
            return
        if not has_prefix(name):  # this finds a user's memories by their subject
            await cell.commit(partition_of(name), partial(scrub_log, subject=name))
        for key in await cell.documents_of(name):
            await cell.commit(key.partition, partial(scrub_document, name=key.id))
