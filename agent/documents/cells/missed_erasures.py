"""Teaches a restored cell the erasures that its backup lacks. Every cell receives every erasure."""

import asyncio
import time
from contextlib import suppress
from functools import partial
from typing import Final

from agent.documents.cells.store import CellStore
from agent.documents.damage import DAMAGE
from agent.documents.erasure.recent import SKEW_S
from agent.documents.erasure.records import Extent, extents_of, replay_erasure
from agent.documents.interface.jobs import Replica
from agent.documents.interface.owners import Operation
from agent.documents.interface.scans import id_scans
from agent.documents.replica import ERASURES
from agent.documents.replication.core.partitions import partition_of
from agent.runtime.api.errors import ApiError

PAGE_SUBJECTS: Final = 32
PAGE_S: Final = 10.0
PAUSE_S: Final = 0.02
RECENT_S: Final = 7 * 86_400.0
"""A failover can undo an erasure in only some partitions, so recent ones are looked up in each."""
_LISTING_PARTITION: Final = 0
"""It never archives its records."""

_Erasures = dict[str, list[Extent]]
_LIST: Final = Operation("cells.erasures", str, _Erasures)
"""Returns the subjects that follow one, in their order."""
_LOOK_UP: Final = Operation("cells.erasures_of", str, _Erasures)


def _readable_extents(replica: Replica, subject: str) -> list[Extent]:
    """A damaged record must not hold up the others."""
    with suppress(*DAMAGE):
        return extents_of(replica, subject)
    return []


def _read(subjects: list[str], replica: Replica) -> _Erasures:
    return {subject: _readable_extents(replica, subject) for subject in subjects}


def _lacking(erasures: _Erasures, replica: Replica) -> _Erasures:
    """Select what a partition lacks. An erasure from before the store existed does not concern it."""
    lacking: _Erasures = {}
    for subject, extents in erasures.items():
        known = _readable_extents(replica, subject)
        for extent in extents:
            is_known = any(one.covers(extent) for one in known)
            if not is_known and extent.time > replica.store.created - SKEW_S:
                lacking.setdefault(subject, []).append(extent)
    return lacking


class MissedErasures:
    """Applies each erasure as of its original time, so a user who has signed up again keeps her new data.

    Methods raise ApiError or NotOwnerError, and can be repeated.
    """

    def __init__(self, cell: CellStore) -> None:
        self._cell = cell
        self._service = cell.service
        cell.forwarder.handle(_LIST, self._list_here)
        cell.forwarder.handle(_LOOK_UP, self._look_up_here)

    async def learn_all(self, other: str, partitions: list[int]) -> None:
        """Apply another cell's erasures. The last partition gets each one last, and so shows what is done."""
        after = ""
        while page := await self._cell.call(other, _LISTING_PARTITION, _LIST, after, self._cell.now() + PAGE_S):
            since = time.time() - RECENT_S
            due = await self._service.on_replica(partitions[-1], partial(_lacking, page))
            for subject, extents in page.items():
                if any(extent.time > since for extent in extents):
                    due[subject] = extents
            for partition in partitions if due else ():
                await self._replay(partition, due)
            after = next(reversed(page))
            await asyncio.sleep(PAUSE_S)

    async def learn_one(self, other: str, name: str, deadline: float) -> None:
        """Apply a name's erasures to its own partition, if the other cell responds."""
        try:
            erasures = await self._cell.call(other, partition_of(name), _LOOK_UP, name, deadline)
        except ApiError:
            return
        if erasures[name]:
            await self._replay(partition_of(name), erasures)

    async def _replay(self, partition: int, erasures: _Erasures) -> None:
        lacking = await self._service.on_replica(partition, partial(_lacking, erasures))
        for subject, extents in lacking.items():
            for extent in extents:
                await self._cell.commit(partition, partial(replay_erasure, subject=subject, extent=extent))

    async def _list_here(self, after: str, peer: str) -> _Erasures:
        await self._service.wait_joined(self._cell.now())
        scan = partial(id_scans.following, collection=ERASURES, after=after, limit=PAGE_SUBJECTS)
        (subjects,) = await self._cell.scanner.run([_LISTING_PARTITION], scan)
        return await self._service.on_replica(_LISTING_PARTITION, partial(_read, subjects))

    async def _look_up_here(self, name: str, peer: str) -> _Erasures:
        return await self._service.on_replica(partition_of(name), partial(_read, [name]))
