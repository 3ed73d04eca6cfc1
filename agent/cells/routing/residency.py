"""Answers the store's questions about cells: whose data it may write, and which writes a session can wait for."""

from collections.abc import Callable
from typing import Final

from agent.cells import names
from agent.cells.cell import Cell
from agent.cells.directory import records
from agent.cells.directory.records import Stage
from agent.cells.directory.tenancy import role_of_write
from agent.cells.routing.gathering import Gathering
from agent.cells.routing.spans import SPANS
from agent.chat.personas import ids
from agent.chat.personas.model import COLLECTION as PERSONAS
from agent.core.clocks.vector import Vector
from agent.core.replication.partitions import REPLICA_ID_LENGTH
from agent.documents.interface.jobs import Replica
from agent.documents.interface.owners import Operation, Q, R
from agent.documents.interface.service import NotOwnerError
from agent.documents.keys import DocumentKey
from agent.documents.partitions.partition import Partition

SYNC_S: Final = 2.0
FOREIGN_MAX: Final = 4096


def _changes_tenancy(replica: Replica, name: str, key: DocumentKey, subject: str) -> bool:
    """Return whether the router must see a write first, to record the name's role or owner."""
    is_persona = key.collection == PERSONAS and subject == ids.parse(key.id).persona
    authors = [names.name_in(subject)] if subject and not is_persona else []
    role = role_of_write(name, authors, is_whole_name=names.is_whole_name(key))
    return not records.read_tenancy(replica, name).covers(name, role, authors)


class CellResidency:
    """Implements the store's `Residency`."""

    def __init__(self, cell: Cell, gathering: Gathering) -> None:
        self._cell = cell
        self._service = cell.service
        self._gathering = gathering
        self._own: set[str] = set()
        self._foreign: set[str] = set()
        """The IDs of replicas."""

    # -- on the storage thread

    def check_write(self, replica: Replica, key: DocumentKey, subject: str = "", *, is_routed: bool = True) -> None:
        name = names.stored_name(replica, key, subject)
        record_key = records.key_of(name)
        if not name or record_key.partition != key.partition:  # the first layout of personas has no moves
            return
        record = records.read(replica, record_key)
        if record is None:
            is_allowed = is_routed and not records.was_dropped(replica, record_key)
        else:
            is_allowed = record.home.cell == self._cell.name and record.stage != Stage.FROZEN
            if not is_routed and (record.lost_at or _changes_tenancy(replica, name, key, subject)):
                is_allowed = False
        may_be_frozen = isinstance(replica, Partition) and record_key in replica.inbox.documents
        if not is_allowed or may_be_frozen:
            raise NotOwnerError

    def is_away(self, replica: Replica, key: DocumentKey) -> bool:
        name = names.stored_name(replica, key)
        record_key = records.key_of(name)
        record = records.read(replica, record_key) if name and record_key.partition == key.partition else None
        return record is not None and record.home.cell != self._cell.name

    # -- sessions

    def foreign_part(self, session: Vector) -> dict[str, int]:
        self._foreign.difference_update(known.progress.replica for known in self._service.replicas)
        return {origin: sequence for origin, sequence in session.items() if origin[:REPLICA_ID_LENGTH] in self._foreign}

    async def classify(self, session: Vector, deadline: float) -> None:
        """An unknown replica may be a new one of this cell, so the first request that names it waits for the others' reports."""
        service = self._service
        unknown = {origin[:REPLICA_ID_LENGTH] for origin in session} - self._own - self._foreign
        if not unknown:
            return
        self._own = service.known_replica_ids()
        if unknown <= self._own:
            return
        if service.replicas:
            since = service.now()
            now = self._cell.now()
            until = now + min(SYNC_S, (deadline - now) / 2)
            await service.wait_for(lambda: not self._cell.requests.status.unsynced(records.COLLECTION, since), until)
        await service.refresh()
        self._own = service.known_replica_ids()
        if len(self._foreign) > FOREIGN_MAX:
            self._foreign.clear()
        self._foreign |= unknown - self._own

    # -- operations

    def spans_cells(self, operation: str) -> bool:
        return bool(self._cell.others) and operation in SPANS

    async def gather(self, operation: Operation[Q, R], query: Callable[[list[int]], Q], deadline: float) -> list[R]:
        return await self._gathering.gather(operation, query([]), deadline)
