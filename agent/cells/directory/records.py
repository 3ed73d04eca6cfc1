"""What a cell stores about a name: its home, and how far a move has come. Functions that take a replica block.

A record is a document in the name's own partition, so it commits together with the name's data. It is a set, whose greatest member
counts: a backup region that stores what it has just learned cannot undo a move.
"""

from enum import IntEnum
from functools import partial
from hashlib import blake2b
from typing import Final

from msgspec import Struct
from msgspec.json import Decoder
from msgspec.structs import replace

from agent.core.crdt.editor import Editor
from agent.core.crdt.entries import Kind
from agent.core.replication.partitions import partition_of
from agent.core.stored_names import InternalCollection, SubjectPrefix
from agent.documents.interface.jobs import Replica, Write
from agent.documents.interface.service import DocumentService, NotOwnerError
from agent.documents.keys import PREFIXES, DocumentKey

COLLECTION: Final = InternalCollection.CELLS
_FIELD: Final = ("home",)
_TENANCY: Final = ("tenancy",)


class Home(Struct, frozen=True, array_like=True, order=True):
    epoch: int
    """The number of moves so far. The greater home is the newer one."""
    cell: str
    erased_at: float = 0.0
    """The name's last erasure before it got this home. A cell that joined later needs it to refuse earlier tokens."""


class Stage(IntEnum):
    """The numbers are stored."""

    SETTLED = 0
    # At the source of a move:
    COPYING = 1
    FROZEN = 2
    CANCELLING = 3
    LEFT = 4
    # At its target:
    ARRIVING = 5
    ARRIVED = 6


OUTGOING: Final = frozenset({Stage.COPYING, Stage.FROZEN, Stage.CANCELLING, Stage.LEFT})


class Record(Struct, frozen=True, array_like=True, order=True):
    """Field order is the storage format."""

    home: Home
    step: int = 0
    """Counts the changes to this cell's record."""
    stage: Stage = Stage.SETTLED
    target: str = ""
    """At the source of a move."""
    attempt: int = 0
    received: int = 0
    """At its target: the source's latest attempt, and that attempt's latest shipment."""
    late_writer: str = ""
    """At a restored source: the ID of its store, whose writes came too late for the move."""
    is_duplicate: bool = False
    """At a source that was the name's second home: the target has none of its entries."""
    lost_at: float = 0.0
    """At a restored home: it lacks the data that a move had brought, all of which is older than this time."""
    left_at: float = 0.0
    """At the source of the move to `home`: when the name left."""
    restored_epoch: int = -1
    """After a restore: the earlier stay that this cell's copy comes from. -1 if it lacks no stay."""

    @property
    def copy_epoch(self) -> int:
        """The epoch up to which this cell's copy has the data of every stay."""
        if self.restored_epoch >= 0:
            return self.restored_epoch
        return self.home.epoch - 1 if self.stage == Stage.LEFT else self.home.epoch


def settled(home: Home, copy_epoch: int) -> Record:
    """Return the record of a home with a copy from that epoch."""
    return Record(home, restored_epoch=copy_epoch if copy_epoch < home.epoch - 1 else -1)


def departed(home: Home, store: str, copy_epoch: int) -> Record:
    """Return the record of a cell that has learned from another that its resident has a newer home."""
    return Record(home, stage=Stage.LEFT, target=home.cell, late_writer=store, restored_epoch=copy_epoch)


def writer_digest(name: str, writer: str) -> str:
    """Stand in for an author's ID, since a tenancy outlives that author's erasure."""
    return blake2b(f"{name}/{writer}".encode(), digest_size=8).hexdigest()


class Tenancy(Struct, frozen=True, array_like=True):
    """Says whom a name belongs to. Its home keeps this beside the record, and a move takes it along."""

    is_placed: bool = False
    """The name is a user whose cell or region a backend has chosen."""
    is_private: bool = False
    """The name is one user's chat or document."""
    writers: frozenset[str] = frozenset()
    """The `writer_digest` of each author who has been considered as its owner."""
    is_shared: bool = False
    """No further author can become its owner."""

    def has_considered(self, name: str, writer: str) -> bool:
        return self.is_placed or self.is_shared or writer_digest(name, writer) in self.writers


class Summary(Struct, frozen=True):
    """What a cell stores about a whole partition."""

    residents: int = 0
    is_adopted: bool = False
    """Every name that had data before there were cells has a record."""
    shared: tuple[str, int] = ("", 0)
    """The store and the revision of the directory's cell up to which characters and lore have been copied here."""
    compared: str = ""
    """The store whose records have been compared with the other cells'. A restored one has another ID."""
    lost: int = 0
    """How many residents' data is missing."""
    met: tuple[str, frozenset[str]] = ("", frozenset())
    """In the first partition: a store's ID, and the cells that it has met. See `started`."""
    private: int = 0
    """How many residents have an owner, and so are not users."""
    has_adopted_authors: bool = False
    """The authors of the data from before cells have records too. Version 0.6 gave them none."""
    searched: str = ""
    """In the directory: the store that has searched every cell for second homes."""


class _Rendered(Struct):
    home: list[Record] = []
    tenancy: list[Tenancy] = []


_decode_record = Decoder(Record).decode
_decode_tenancy = Decoder(Tenancy).decode
_decode_rendered = Decoder(_Rendered).decode
_decode_summary = Decoder(Summary).decode


def key_of(name: str) -> DocumentKey:
    """The prefix keeps the record out of the name's export and erasure."""
    return DocumentKey(COLLECTION, PREFIXES[partition_of(name)] + name)


def summary_key(partition: int) -> DocumentKey:
    return DocumentKey(COLLECTION, PREFIXES[partition])


def read(replica: Replica, key: DocumentKey) -> Record | None:
    members = replica.document(key).field(_FIELD).entries(Kind.SET)
    return max((_decode_record(member.key) for member in members), default=None)


async def load(service: DocumentService, name: str) -> Record | None:
    """Read a record from the event loop, usually from memory."""
    key = key_of(name)
    if not service.serves(key.partition):
        raise NotOwnerError
    rendered, _, _ = await service.read(key)
    return max(_decode_rendered(rendered.value or b"{}").home, default=None)


async def load_summary(service: DocumentService, partition: int) -> Summary:
    rendered, _, _ = await service.read(summary_key(partition))
    return _decode_summary(rendered.value or b"{}")


def store(replica: Replica, cell: str, name: str, record: Record) -> Record:
    """Replace the record, and keep the count of the names at home in `cell`, which is this one."""
    key = key_of(name)
    former = read(replica, key)
    record = replace(record, step=former.step + 1 if former else 0)
    subject = SubjectPrefix.MOVING if record.stage in OUTGOING else ""
    replica.write(key, Write(partial(_replace, _FIELD, record), subject))
    was_here = former is not None and former.home.cell == cell
    arrivals = int(record.home.cell == cell) - int(was_here)
    _count(replica, key, "residents", arrivals)
    if read_tenancy(replica, name).is_private:
        _count(replica, key, "private", arrivals)
    was_lost = former is not None and former.lost_at > 0
    _count(replica, key, "lost", int(record.lost_at > 0) - int(was_lost))
    return record


def read_tenancy(replica: Replica, name: str) -> Tenancy:
    members = replica.document(key_of(name)).field(_TENANCY).entries(Kind.SET)
    return _decode_tenancy(members[0].key) if members else Tenancy()


async def load_tenancy(service: DocumentService, name: str) -> Tenancy:
    rendered, _, _ = await service.read(key_of(name))
    members = _decode_rendered(rendered.value or b"{}").tenancy
    return members[0] if members else Tenancy()


def store_tenancy(replica: Replica, cell: str, name: str, tenancy: Tenancy) -> None:
    """Replace a name's tenancy, and keep the count of the private names at home in `cell`."""
    key = key_of(name)
    former = read_tenancy(replica, name)
    if tenancy == former:
        return
    replica.write(key, Write(partial(_replace, _TENANCY, tenancy)))
    record = read(replica, key)
    if record is not None and record.home.cell == cell:
        _count(replica, key, "private", tenancy.is_private - former.is_private)


def _count(replica: Replica, key: DocumentKey, field: str, change: int) -> None:
    if change:
        replica.write(summary_key(key.partition), Write(partial(Editor.increment, path=(field,), by=change)))


def _replace(path: tuple[str], value: Record | Tenancy, editor: Editor) -> None:
    editor.remove(path)
    editor.add(path, value)


def set_summary(replica: Replica, partition: int, field: str, value: object) -> None:
    replica.write(summary_key(partition), Write(partial(Editor.set, path=(field,), value=value)))
