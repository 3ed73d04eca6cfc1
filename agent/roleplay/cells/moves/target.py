"""The cell that a name moves to. `source.py` describes the protocol.

The record names the source's latest attempt and shipment. Each transaction checks them, so a repeated or delayed message changes nothing.
"""

from functools import partial
from itertools import compress
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from agent.core.clocks.hybrid import physical_ms
from agent.documents.crdt.editor import EditError
from agent.documents.erasure.records import erasure_state, repeat_erasure
from agent.documents.interface.jobs import Need, Replica, Write
from agent.documents.interface.owners import Operation
from agent.documents.keys import DocumentKey
from agent.documents.replication.core.partitions import partition_of
from agent.roleplay.cells.cell import Cell
from agent.roleplay.cells.directory import records
from agent.roleplay.cells.directory.homes import Homes
from agent.roleplay.cells.directory.records import OUTGOING, Home, Record, Stage
from agent.roleplay.cells.directory.tenancy import Tenancy
from agent.roleplay.cells.moves import memory_ids, parcels, scene_keys
from agent.roleplay.cells.moves.parcels import Parcel
from agent.roleplay.cells.moves.recent import RecentMoves
from agent.roleplay.cells.moves.removal import in_steps, needs_of, remove_documents
from agent.roleplay.cells.names import name_in, narrowest_name

SYNC_S: Final = 10.0


class Attempt(Struct, frozen=True, array_like=True):
    name: str
    source: Home
    number: int
    """Rises with each attempt to leave that home."""
    is_merge: bool = False
    """The target is the name's home already, and the source was a second one."""
    copy_epoch: int = -1
    """See `Record.copy_epoch`."""

    @property
    def partition(self) -> int:
        return partition_of(self.name)


class Shipment(Struct, frozen=True, array_like=True):
    attempt: Attempt
    number: int
    parcels: list[Parcel]
    erasures: dict[str, float]
    """When the source last erased each subject of the parcels."""
    tenancy: Tenancy | None = None
    """In the last shipment."""


RESET: Final = Operation("cells.move.reset", Attempt, bool)
"""Begins an attempt, and removes what earlier ones have left."""
TAKEN: Final = Operation("cells.move.taken", tuple[str, list[DocumentKey]], list[DocumentKey])
"""Selects those of a name's memories whose documents hold other users' memories here."""
INSTALL: Final = Operation("cells.move.install", Shipment, bool)
SYNC: Final = Operation("cells.move.sync", Attempt, bool)
SEAL: Final = Operation("cells.move.seal", Shipment, bool)
"""The copy is complete. Returns once the target's backup region has it."""
CANCEL: Final = Operation("cells.move.cancel", Attempt, bool)
ACTIVATE: Final = Operation("cells.move.activate", Attempt, bool)
"""Makes the target the home. False if it has lost the copy."""
MERGED: Final = Operation("cells.move.merged", Attempt, bool)
"""The source has merged its copy into the home's earlier one."""


def _current(attempt: Attempt, replica: Replica, before_shipment: int | None = None) -> Record:
    """The record, if the attempt is the latest. Raises EditError."""
    record = records.read(replica, records.key_of(attempt.name))
    if record is None or record.stage not in (Stage.ARRIVING, Stage.ARRIVED):
        raise EditError("conflict", "the target expects no such move")
    if (record.home.epoch, record.attempt) != (attempt.source.epoch, attempt.number):
        raise EditError("conflict", "a later attempt has begun")
    if before_shipment is not None and record.received >= before_shipment:
        raise EditError("conflict", "the shipment was repeated")
    return record


def _lacks_data(record: Record, attempt: Attempt) -> bool:
    """Return whether a restore has lost what this move had delivered."""
    return record.lost_at > 0 and record.home.epoch == attempt.source.epoch + 1


def repeat_erasures(replica: Replica, erasures: dict[str, float]) -> None:
    """Apply the sender's erasures before its entries. Arriving later, they would remove what was written since."""
    for subject, time in erasures.items():
        repeat_erasure(replica, subject, time)


def _check_erasures(shipment: Shipment, replica: Replica) -> None:
    """Refuse entries that an erasure has overtaken on their way. The source tries again, and by then has erased them itself."""
    erased_here = {subject: erasure_state(replica, subject).requested_at for subject in shipment.erasures}
    for parcel in shipment.parcels:
        for subject, stamp in parcel.oldest_stamps(shipment.attempt.name).items():
            if subject not in erased_here:  # a scene's key gains its group on the way, after the source has listed the subjects
                continue
            is_missed = erased_here[subject] > shipment.erasures[subject] and physical_ms(stamp) / 1000 <= erased_here[subject]
            if is_missed or subject in replica.erasing:
                raise EditError("conflict", "an erasure has yet to complete")


def _check_shipment(shipment: Shipment, replica: Replica) -> Record:
    """Like `_current`, and refuse to replace another user's memory, or a chat that has been detached since the source's backup."""
    name = shipment.attempt.name
    for parcel in shipment.parcels:
        if records.name_with_home(replica, parcel.key, name) != name:
            raise EditError("conflict", f"{narrowest_name(parcel.key)} has a home of its own")
        if parcel.entries and memory_ids.is_taken(replica, parcel.key, name):
            raise memory_ids.conflict(parcel)  # the source's next attempt renames it
    return _current(shipment.attempt, replica, shipment.number)


def _touch(keys: list[DocumentKey], replica: Replica) -> None:
    for key in keys:
        replica.write(key, Write(lambda editor: None))


class MoveTarget:
    def __init__(self, cell: Cell, homes: Homes, recent: RecentMoves) -> None:
        self._cell = cell
        self._homes = homes
        self._arrivals = recent.arrivals
        cell.forwarder.handle(RESET, self._reset)
        cell.forwarder.handle(TAKEN, self._select_taken)
        cell.forwarder.handle(INSTALL, self._install)
        cell.forwarder.handle(SYNC, self._sync)
        cell.forwarder.handle(SEAL, self._seal)
        cell.forwarder.handle(CANCEL, self._cancel)
        cell.forwarder.handle(ACTIVATE, self._activate)
        cell.forwarder.handle(MERGED, self._note_merge)

    async def _reset(self, attempt: Attempt, peer: str) -> bool:
        cell = self._cell
        cell.require_authority()
        await self._homes.return_strays(attempt.name, attempt.source)  # the attempt fails until they have left
        await cell.commit(attempt.partition, partial(self._begin, attempt))
        keys = await cell.documents_of(attempt.name)
        await remove_documents(cell, attempt.name, keys, partial(_current, attempt, before_shipment=1))
        return True

    def _begin(self, attempt: Attempt, replica: Replica) -> None:
        if records.is_part_of_move(replica, attempt.name):
            raise EditError("conflict", f"{name_in(attempt.name)} is moving")
        record = records.read(replica, records.key_of(attempt.name))
        if record is not None and not _lacks_data(record, attempt):
            if record.stage in OUTGOING or record.home.cell == self._cell.name:
                raise EditError("conflict", f"cell {self._cell.name} has not finished an earlier move")
            if (record.home.epoch, record.attempt) >= (attempt.source.epoch, attempt.number):
                _current(attempt, replica)
                return
        repeat_erasure(replica, attempt.name, attempt.source.erased_at)
        records.store(replica, self._cell.name, attempt.name, Record(attempt.source, stage=Stage.ARRIVING, attempt=attempt.number))

    async def _select_taken(self, query: tuple[str, list[DocumentKey]], peer: str) -> list[DocumentKey]:
        name, keys = query
        found = await self._cell.service.inspect_each(keys, partial(memory_ids.is_taken, name=name))
        return list(compress(keys, found.value))

    async def _install(self, shipment: Shipment, peer: str) -> bool:
        cell = self._cell
        cell.require_authority()
        for parcel in shipment.parcels:
            cell.service.check_collection(parcel.key.collection)
        renamed = [replace(parcel, key=scene_keys.incoming(parcel.key, cell.scene_group)) for parcel in shipment.parcels]
        shipment = replace(shipment, parcels=renamed)
        replaced = [parcel.key for parcel in shipment.parcels if parcel.is_first]
        await remove_documents(cell, shipment.attempt.name, replaced, partial(_check_shipment, shipment))
        needs = [Need(parcel.key, parcels.selection_of(parcel)) for parcel in shipment.parcels]
        await cell.commit(shipment.attempt.partition, partial(self._store, shipment), needs)
        return True

    def _store(self, shipment: Shipment, replica: Replica) -> None:
        record = _check_shipment(shipment, replica)
        if record.received != shipment.number - 1:
            raise EditError("conflict", "the target has lost a shipment")
        name = shipment.attempt.name
        repeat_erasures(replica, shipment.erasures)
        _check_erasures(shipment, replica)
        for parcel in shipment.parcels:
            parcels.install(replica, parcel)
        records.store(replica, self._cell.name, name, replace(record, received=shipment.number))

    async def _sync(self, attempt: Attempt, peer: str) -> bool:
        await self._cell.sync(attempt.partition, self._cell.now() + SYNC_S)
        return True

    async def _seal(self, last: Shipment, peer: str) -> bool:
        """`last` is empty. Its number shows that no shipment is missing."""
        self._cell.require_authority()

        def seal(replica: Replica) -> None:
            self._store(last, replica)
            if (tenancy := last.tenancy) is not None:
                if tenancy.owner and erasure_state(replica, tenancy.owner).requested_at > last.erasures[tenancy.owner]:
                    tenancy = tenancy.without_owner()
                records.store_tenancy(replica, self._cell.name, last.attempt.name, tenancy)
            self._enter(last.attempt, Stage.ARRIVED, replica)

        await self._cell.commit(last.attempt.partition, seal)
        return await self._sync(last.attempt, peer)

    async def _cancel(self, attempt: Attempt, peer: str) -> bool:
        await self._reset(attempt, peer)
        await self._cell.commit(attempt.partition, partial(self._enter, attempt, Stage.SETTLED))
        return True

    def _enter(self, attempt: Attempt, stage: Stage, replica: Replica) -> None:
        records.store(replica, self._cell.name, attempt.name, replace(_current(attempt, replica), stage=stage))

    async def _activate(self, attempt: Attempt, peer: str) -> bool:
        cell = self._cell
        cell.require_authority()
        self._arrivals.note(attempt.name)
        if not await cell.commit(attempt.partition, partial(self._take_over, attempt)):
            return False
        # Listings and webhooks have skipped the documents so far.
        for keys in in_steps(await cell.documents_of(attempt.name)):
            await cell.commit(attempt.partition, partial(_touch, keys), needs_of(keys))
        return await self._sync(attempt, peer)

    def _take_over(self, attempt: Attempt, replica: Replica) -> bool:
        own = self._cell.name
        record = records.read(replica, records.key_of(attempt.name))
        if record is None:
            return False
        if record.home.epoch > attempt.source.epoch:
            return not _lacks_data(record, attempt)
        is_free = record.stage == Stage.SETTLED or record.target == attempt.source.cell  # or each would wait for the other
        is_resident = record.home.cell == own and is_free and not record.lost_at
        is_earlier_stay = record.home.epoch < attempt.source.epoch
        if record.stage == Stage.ARRIVED and not is_earlier_stay:
            copy_epoch = attempt.copy_epoch
        elif is_resident and (attempt.is_merge or (is_earlier_stay and attempt.copy_epoch >= 0)):
            copy_epoch = record.copy_epoch
        else:
            return False
        records.store(replica, own, attempt.name, records.settled(Home(attempt.source.epoch + 1, own), copy_epoch))
        return True

    async def _note_merge(self, attempt: Attempt, peer: str) -> bool:
        """Keep a repeated restore from merging again, which would bring back what has been deleted since."""

        def note(replica: Replica) -> None:
            record = records.read(replica, records.key_of(attempt.name))
            if record is not None and record.stage == Stage.SETTLED and 0 <= record.restored_epoch < attempt.copy_epoch:
                records.store(replica, self._cell.name, attempt.name, records.settled(record.home, attempt.copy_epoch))

        await self._cell.commit(attempt.partition, note)
        return True
