"""Answers the store's questions about cells: whose data it may write, and which writes a session can wait for."""

from collections.abc import Callable
from typing import Final

from agent.core.clocks.vector import Vector
from agent.documents.cells.started import started_cells
from agent.documents.interface.jobs import Need, Replica
from agent.documents.interface.owners import Operation
from agent.documents.interface.service import NotOwnerError
from agent.documents.keys import DocumentKey
from agent.documents.partitions.partition import Partition
from agent.documents.replication.core.partitions import REPLICA_ID_LENGTH
from agent.roleplay.cells import names
from agent.roleplay.cells.cell import Cell
from agent.roleplay.cells.directory import records
from agent.roleplay.cells.directory.detached import has_detached_chats
from agent.roleplay.cells.directory.records import Record, Stage
from agent.roleplay.cells.moves.recovery import LOOKUP_S, Recovery
from agent.roleplay.cells.routing.gathering import Gathering
from agent.roleplay.cells.routing.spans import SPANS

SYNC_S: Final = 2.0
FOREIGN_MAX: Final = 4096
_WRITERS: Final = "SELECT origin, max(sequence) FROM $entries WHERE {scope} AND collection = ? AND document = ? GROUP BY origin"


def _record_of(replica: Replica, key: DocumentKey) -> Record | None:
    name = records.name_with_home(replica, key)
    record_key = records.key_of(name)
    return records.read(replica, record_key) if name and record_key.partition == key.partition else None


class CellResidency:
    """Implements the store's `Residency`."""

    def __init__(self, cell: Cell, gathering: Gathering, recovery: Recovery) -> None:
        self._cell = cell
        self._service = cell.service
        self._gathering = gathering
        self._recovery = recovery
        self._own: set[str] = set()
        self._foreign: set[str] = set()
        """The IDs of replicas."""

    def needs_of_check(self, key: DocumentKey, subject: str) -> list[Need]:
        name = names.name_of(key, subject)
        record_key = records.key_of(name)
        return [Need(record_key)] if name and record_key.partition == key.partition else []

    # -- on the storage thread

    def check_write(self, replica: Replica, key: DocumentKey, subject: str = "") -> None:
        name = records.name_with_home(replica, key, subject)
        record_key = records.key_of(name)
        if not name or record_key.partition != key.partition:  # only the name's own partition moves
            return
        record = records.read(replica, record_key)
        if record is None:
            is_allowed = not records.was_dropped(replica, record_key)
        else:
            is_allowed = record.home.cell == self._cell.name and record.stage != Stage.FROZEN
        waiting = replica.inbox.documents if isinstance(replica, Partition) else ()
        may_be_frozen = record_key in waiting or records.key_of(names.narrowest_name(key) or name) in waiting
        if not is_allowed or may_be_frozen:
            raise NotOwnerError

    def is_away(self, replica: Replica, key: DocumentKey) -> bool:
        record = _record_of(replica, key)
        return record is not None and record.home.cell != self._cell.name

    # -- event destinations

    async def may_be_outdated(self, key: DocumentKey, delivered: Vector) -> bool:
        if await self._may_have_left(key, delivered):
            return True
        record = await self._service.on_replica(key.partition, lambda replica: _record_of(replica, key))
        return record is not None and record.stage == Stage.LEFT

    async def _may_have_left(self, key: DocumentKey, delivered: Vector) -> bool:
        """Correct the home of a document with undelivered changes from a backup. Returns True if that needs a cell that is down."""
        service = self._service
        store = service.state.id
        if not self._cell.others or (await records.load_summary(service, key.partition)).compared == store:
            return False
        (writers,) = await self._cell.scanner.run([key.partition], lambda reader: reader.query(_WRITERS, *key))
        if all(origin.startswith(store) or sequence <= delivered.get(origin, 0) for origin, sequence in writers):
            return False
        name = await service.on_replica(key.partition, lambda replica: names.stored_name(replica, key))
        if not name or records.key_of(name).partition != key.partition:
            return False
        if await self._recovery.check(names.narrowest_name(key) or name, 2 * LOOKUP_S):
            return False
        return (await started_cells(self._cell)).issuperset(self._cell.others)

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

    async def has_chats_elsewhere(self, prefix: str, deadline: float) -> bool:
        return await has_detached_chats(self._cell, self._cell.name, prefix, deadline)

    async def gather[Q, R](self, operation: Operation[Q, R], query: Callable[[list[int]], Q], deadline: float) -> list[R]:
        return await self._gathering.gather(operation, query([]), deadline)
