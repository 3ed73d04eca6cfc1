"""Delivers what a restored cell has written to a name before it learned that the name had moved away.

The entries keep their stamps, so the name's home merges them like concurrent writes from another region.
"""

from functools import partial
from typing import Final

from msgspec import Struct
from msgspec.msgpack import Decoder, encode
from msgspec.structs import replace

from agent.cells.cell import Cell
from agent.cells.directory.records import Record
from agent.cells.moves import parcels
from agent.cells.moves.copy import CALL_S
from agent.cells.moves.parcels import START, Parcel
from agent.cells.moves.removal import needs_of
from agent.cells.routing.router import Routed, Router, Use
from agent.core.clocks.hybrid import physical_ms
from agent.core.crdt.document import Document
from agent.core.crdt.editor import EditError
from agent.core.crdt.entries import Entry, EntryId, Kind
from agent.documents.interface.jobs import Need, Replica
from agent.documents.interface.owners import Operation
from agent.documents.interface.subjects import erasure_state
from agent.documents.keys import DocumentKey
from agent.scenes.records import COLLECTION as SCENES


class _Late(Struct, frozen=True, array_like=True):
    name: str
    parcel: Parcel


_MERGE: Final = Operation("cells.move.merge", _Late, bool)
_decode_late = Decoder(_Late).decode


async def send_late_writes(cell: Cell, name: str, record: Record) -> None:
    """It can be repeated. A scene has one order of events, into which no others can merge."""
    for key in await cell.documents_of(name):
        if key.collection != SCENES:
            await _send_document(cell, name, key, record)


async def _send_document(cell: Cell, name: str, key: DocumentKey, record: Record) -> None:
    async def send(parcel: Parcel) -> None:
        await cell.call(record.target, key.partition, _MERGE, _Late(name, parcel), cell.now() + CALL_S)

    writer = "" if record.is_duplicate else record.late_writer
    has_late_writes = False
    after: EntryId | None = START
    while after is not None:
        pack = partial(parcels.pack, name=name, key=key, after=after)
        parcel, after = await cell.service.on_replica(key.partition, pack, need=needs_of([key]), fresh=True)
        entries = [entry for entry in parcel.entries if entry.id[0].startswith(writer)]
        has_late_writes |= bool(entries)
        if entries or (has_late_writes and parcel.requests):
            await send(replace(parcel, entries=entries, is_first=False))
            async for page in parcels.further_requests(cell.service, parcel, since=0):
                await send(page)


def _content(entry: Entry) -> Entry:
    """A copy differs from its original by its ID, and a message also by the mark of `as_announced`."""
    return replace(entry, id=START, since=0 if entry.kind == Kind.LOG else entry.since)


def _missing(entries: list[Entry], document: Document) -> list[Entry]:
    present = set(map(_content, document.entries.values()))
    return [entry for entry in entries if _content(entry) not in present]


def _is_erased(replica: Replica, late: _Late, entry: Entry) -> bool:
    for subject, stamp in Parcel(late.parcel.key, [entry]).oldest_stamps(late.name).items():
        if subject in replica.erasing:
            raise EditError("conflict", "an erasure has yet to complete")
        if physical_ms(stamp) / 1000 <= erasure_state(replica, subject).requested_at:
            return True
    return False


class LateWrites:
    """Receives them. The name may have moved on meanwhile, so they are routed like any write."""

    def __init__(self, cell: Cell, router: Router) -> None:
        self._cell = cell
        self._router = router
        cell.forwarder.handle(_MERGE, self._route)
        router.handlers[_MERGE.name] = self._merge_here

    async def _route(self, late: _Late, peer: str) -> bool:
        await self._router.run(Routed(late.name, Use.WRITE, CALL_S / 2, _MERGE.name, encode(late)))
        return True

    async def _merge_here(self, payload: bytes, wait_s: float) -> bytes:
        late = _decode_late(payload)
        key = late.parcel.key
        await self._cell.commit(key.partition, partial(self._store, late), [Need(key, parcels.selection_of(late.parcel))])
        return b""

    def _store(self, late: _Late, replica: Replica) -> None:
        parcel = late.parcel
        residency = self._cell.service.residency
        assert residency is not None
        residency.check_write(replica, parcel.key, late.name)
        missing = replica.inspect(parcel.key, partial(_missing, parcel.entries))
        entries = [entry for entry in missing if not _is_erased(replica, late, entry)]
        parcels.install(replica, replace(parcel, entries=entries))
