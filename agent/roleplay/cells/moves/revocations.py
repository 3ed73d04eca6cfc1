"""Keeps a restore from undoing the revocation of a user's API keys, which is a document in the user's home.

Every other cell notes its time beside the user's record. A restored cell reads those notes with the records, and a
home applies its note before it checks a key.
"""

import asyncio
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec import json

from agent.documents.crdt.editor import Editor
from agent.documents.interface.jobs import Write
from agent.documents.interface.owners import Operation
from agent.documents.interface.scans import id_scans
from agent.documents.interface.service import NotOwnerError
from agent.documents.interface.subjects import erasure_state
from agent.documents.keys import DocumentKey
from agent.documents.replication.core.partitions import partition_of
from agent.roleplay.cells.cell import Cell
from agent.roleplay.cells.directory import records
from agent.roleplay.chat.turns.api_keys import COLLECTION
from agent.runtime.api.errors import ApiError
from agent.runtime.ticks import next_tick

INTERVAL_S: Final = 1.0
CALL_S: Final = 10.0
LOOKUP_S: Final = 1.0
PAGE_USERS: Final = 64
_FIELD: Final = "revoked_at"

_NOTE: Final = Operation("cells.note_revocations", tuple[int, dict[str, float]], bool)
_LOOK_UP: Final = Operation("cells.revocation_of", str, float)


class Revocations:
    def __init__(self, cell: Cell) -> None:
        self._cell = cell
        self._service = cell.service
        self._sent: dict[tuple[str, str, int], tuple[dict[str, int], int]] = {}
        """By store, cell and partition, the clock and the revision up to which that cell has notes."""
        cell.forwarder.handle(_NOTE, self._note_here)
        cell.forwarder.handle(_LOOK_UP, self._look_up_here)

    async def run(self) -> None:
        """Send new revocations to the other cells. Runs until cancelled."""
        cell = self._cell
        while True:
            await next_tick(INTERVAL_S)
            if not cell.is_home_region or not self._service.state.has_received(COLLECTION):
                continue
            for other in filter(cell.is_connected, cell.others):
                with suppress(ApiError, NotOwnerError):  # the next tick tries again
                    for partition in self._service.state.owned:
                        await self._send(other, partition)

    async def apply(self, user: str) -> None:
        """Store a revocation that the user's home lacks. Raises ApiError or NotOwnerError."""
        cell = self._cell
        service = self._service
        partition = partition_of(user)
        revoked_at = await records.load_revocation(service, user)
        if cell.is_home_region and (await records.load_summary(service, partition)).compared != service.state.id:
            connected = filter(cell.is_connected, cell.others)
            lookups = (cell.call(other, partition, _LOOK_UP, user, cell.now() + LOOKUP_S) for other in connected)
            found = await asyncio.gather(*lookups, return_exceptions=True)
            revoked_at = max([revoked_at, *(one for one in found if isinstance(one, float))])
        if not revoked_at or revoked_at <= await self._stored(user):
            return
        erasure = await service.on_replica(partition, partial(erasure_state, subject=user))
        if revoked_at > erasure.requested_at:  # a later erasure revokes the same keys, and leaves no document
            edit = partial(Editor.set, path=(_FIELD,), value=revoked_at)
            await service.write(DocumentKey(COLLECTION, user), Write(edit))

    async def _stored(self, user: str) -> float:
        rendered, _, _ = await self._service.read(DocumentKey(COLLECTION, user))
        revoked_at = json.decode(rendered.value or b"{}").get(_FIELD)
        return revoked_at if isinstance(revoked_at, float) else 0.0

    async def _send(self, other: str, partition: int) -> None:
        cell = self._cell
        state = self._service.state
        clock = state.clock(partition, COLLECTION).seen
        sent_clock, revision = self._sent.get((state.id, other, partition), ({}, 0))
        if clock == sent_clock:
            return
        while True:
            scan = partial(id_scans.changed, collection=COLLECTION, after=revision, limit=PAGE_USERS)
            (rows,) = await cell.scanner.run([partition], scan)
            if not rows:
                break
            times = {user: await self._stored(user) for _, user in rows}
            await cell.call(other, partition, _NOTE, (partition, times), cell.now() + CALL_S)
            revision, _ = rows[-1]
        self._sent[state.id, other, partition] = clock, revision

    async def _note_here(self, request: tuple[int, dict[str, float]], peer: str) -> bool:
        partition, times = request
        await self._cell.commit(partition, partial(records.note_revocations, times))
        return True

    async def _look_up_here(self, user: str, peer: str) -> float:
        return await records.load_revocation(self._service, user)
