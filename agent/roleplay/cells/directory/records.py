"""What a cell stores about a name: its home, and how far a move has come. Functions that take a replica block.

A record is a document in the name's own partition, so it commits together with the name's data. It is a set, whose greatest member
counts: a backup region that stores what it has just learned cannot undo a move.
"""

from collections.abc import Iterable
from enum import IntEnum
from functools import partial
from typing import Final

from msgspec import Struct
from msgspec.json import Decoder
from msgspec.structs import replace

from agent.documents.cells.summary import StoreSummary, summary_key
from agent.documents.crdt.editor import Editor
from agent.documents.crdt.entries import Kind
from agent.documents.interface.jobs import Replica, Write
from agent.documents.interface.service import DocumentService, NotOwnerError
from agent.documents.keys import PREFIXES, DocumentKey
from agent.documents.replication.core.partitions import partition_of
from agent.documents.stored_names import InternalCollection, SubjectPrefix
from agent.roleplay.cells import names
from agent.roleplay.cells.directory.tenancy import Role, Tenancy

COLLECTION: Final = InternalCollection.CELLS
_FIELD: Final = ("home",)
_TENANCY: Final = ("tenancy",)
_REVOKED_AT: Final = ("revoked_at",)
_HAS_DETACHED: Final = ("has_detached",)
"""Marks a prefix with detached chats. No request under another prefix reads a second record."""


class Home(Struct, frozen=True, array_like=True, order=True):
    epoch: int
    """The number of moves so far. The greater home is the newer one."""
    cell: str
    erased_at: float = 0.0
    """The name's last erasure before it got this home. A cell that joined later needs it to refuse earlier tokens."""

    def is_same(self, other: Home | None) -> bool:
        return other is not None and (self.epoch, self.cell) == (other.epoch, other.cell)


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
INCOMING: Final = frozenset({Stage.ARRIVING, Stage.ARRIVED})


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
    is_forgettable: bool = False
    """At a first home. A record without this flag may stand for a placement, and a restored cell needs that of a move."""
    precedes_owner: bool = False
    """At the source of a move: the chat left before its owner's first message, so that move carried none of her data."""

    @property
    def copy_epoch(self) -> int:
        """The epoch up to which this cell's copy has the data of every stay."""
        if self.restored_epoch >= 0:
            return self.restored_epoch
        return self.home.epoch - 1 if self.stage == Stage.LEFT else self.home.epoch

    def has_copy_in(self, cell: str) -> bool:
        """Return whether the cell that stores this record is the home, or has yet to hand the name over."""
        return self.home.cell == cell or self.stage == Stage.LEFT


def settled(home: Home, copy_epoch: int) -> Record:
    """Return the record of a home with a copy from that epoch."""
    return Record(home, restored_epoch=copy_epoch if copy_epoch < home.epoch - 1 else -1)


def departed(home: Home, store: str, copy_epoch: int) -> Record:
    """Return the record of a cell that has learned from another that its resident has a newer home."""
    return Record(home, stage=Stage.LEFT, target=home.cell, late_writer=store, restored_epoch=copy_epoch)


class Summary(StoreSummary, frozen=True):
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
    uncounted: int = 0
    """How many residents take up no capacity."""
    has_adopted_authors: bool = False
    """The earlier names have tenancies, and their owners have homes. See `migrations`."""
    searched: str = ""
    """In the directory: the store that has searched every cell for second homes."""


class _Rendered(Struct):
    home: list[Record] = []
    tenancy: list[Tenancy] = []
    revoked_at: list[float] = []
    has_detached: list[bool] = []


_decode_record = Decoder(Record).decode
_decode_tenancy = Decoder(Tenancy).decode
_decode_rendered = Decoder(_Rendered).decode
_decode_summary = Decoder(Summary).decode


def key_of(name: str) -> DocumentKey:
    """The prefix keeps the record out of the name's export and erasure."""
    return DocumentKey(COLLECTION, PREFIXES[partition_of(name)] + name)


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


def _has_detached(replica: Replica, prefix: str) -> bool:
    return any(replica.document(key_of(prefix)).field(_HAS_DETACHED).entries(Kind.SET))


async def load_has_detached(service: DocumentService, prefix: str) -> bool:
    rendered, _, _ = await service.read(key_of(prefix))
    return any(_decode_rendered(rendered.value or b"{}").has_detached)


async def is_detached(service: DocumentService, chat: str) -> bool:
    """Return whether this cell knows a chat to have a home of its own."""
    if not chat or not await load_has_detached(service, names.name_in(chat)):
        return False
    return await load(service, chat) is not None


async def load_detached(service: DocumentService, identifiers: Iterable[str]) -> dict[str, Home]:
    """Return the homes of the detached chats among these IDs."""
    prefixed = filter(names.has_prefix, identifiers)
    chats = [chat for chat in prefixed if await load_has_detached(service, names.name_in(chat))]
    found = await service.inspect_each(list(map(key_of, chats)), read)
    return {chat: record.home for chat, record in zip(chats, found.value, strict=True) if record}


def name_with_home(replica: Replica, key: DocumentKey, subject: str = "") -> str:
    """Return the name whose record gives a document's home: a detached chat's ID, or else the first segment."""
    name = names.stored_name(replica, key, subject)
    chat = names.narrowest_name(key)
    may_be_detached = names.has_prefix(chat) and partition_of(chat) == key.partition and _has_detached(replica, name)
    return chat if may_be_detached and read(replica, key_of(chat)) else name


def is_part_of_move(replica: Replica, name: str) -> bool:
    """Return whether a name is that of a chat which this cell copies or removes with its prefix."""
    if not names.has_prefix(name) or read(replica, key_of(name)):
        return False
    prefix = read(replica, key_of(names.name_in(name)))
    return prefix is not None and prefix.stage != Stage.SETTLED


async def load_summary(service: DocumentService, partition: int) -> Summary:
    rendered, _, _ = await service.read(summary_key(partition))
    return _decode_summary(rendered.value or b"{}")


def store(replica: Replica, cell: str, name: str, record: Record) -> Record:
    """Replace the record, and keep the count of the names at home in `cell`, which is this one."""
    key = key_of(name)
    former = read(replica, key)
    record = replace(record, step=former.step + 1 if former else 0)
    subject = "" if record.stage == Stage.SETTLED else SubjectPrefix.MOVING
    replica.write(key, Write(partial(_replace, _FIELD, record), subject))
    if names.has_prefix(name) and not _has_detached(replica, names.name_in(name)):
        replica.write(key_of(names.name_in(name)), Write(partial(Editor.add, path=_HAS_DETACHED, value=True)))
    was_here = former is not None and former.home.cell == cell
    arrivals = int(record.home.cell == cell) - int(was_here)
    _count(replica, key, "residents", arrivals)
    if not read_tenancy(replica, name).is_counted:
        _count(replica, key, "uncounted", arrivals)
    was_lost = former is not None and former.lost_at > 0
    _count(replica, key, "lost", int(record.lost_at > 0) - int(was_lost))
    return record


def drop(replica: Replica, cell: str, name: str, home: Home) -> None:
    """Delete a settled record of this home. The store later removes its tombstone, like an expired document's."""
    key = key_of(name)
    record = read(replica, key)
    if record is None or record.stage != Stage.SETTLED or not record.home.is_same(home):
        return

    def delete(editor: Editor) -> None:
        editor.gone_by = replica.store.environment.wall_time()
        editor.delete()

    if home.cell == cell:
        store_tenancy(replica, cell, name, Tenancy())
        _count(replica, key, "residents", -1)
    replica.write(key, Write(partial(Editor.remove, path=_FIELD) if _has_detached(replica, name) else delete))


def was_dropped(replica: Replica, key: DocumentKey) -> bool:
    document = replica.document(key)
    return bool(document.entries) and not document.exists


def _highest(tenancies: Iterable[Tenancy]) -> Tenancy:
    """Choose among those that two regions have stored concurrently.

    An empty one wins, because the next write corrects it. It only frees capacity: `forgetting` looks at the data itself.
    """

    def rank(one: Tenancy) -> tuple[int, bool, bool, int, str]:
        return one.role, one.is_empty, one.is_shared, len(one.authors), one.owner

    return max(tenancies, key=rank, default=Tenancy())


def read_tenancy(replica: Replica, name: str) -> Tenancy:
    members = replica.document(key_of(name)).field(_TENANCY).entries(Kind.SET)
    return _highest(_decode_tenancy(member.key) for member in members)


def has_stored_tenancy(store: str, name: str, replica: Replica) -> bool:
    """Return whether this store has written the name's tenancy, which its backup then lacked."""
    members = replica.document(key_of(name)).field(_TENANCY).entries(Kind.SET)
    return any(member.id[0].startswith(store) for member in members)


async def load_tenancy(service: DocumentService, name: str) -> Tenancy:
    rendered, _, _ = await service.read(key_of(name))
    return _highest(_decode_rendered(rendered.value or b"{}").tenancy)


def store_tenancy(replica: Replica, cell: str, name: str, tenancy: Tenancy) -> None:
    """Replace a name's tenancy, and keep the count of the users at home in `cell`."""
    key = key_of(name)
    former = read_tenancy(replica, name)
    if tenancy == former:
        return
    replica.write(key, Write(partial(_replace, _TENANCY, tenancy.without_owner())))
    if tenancy.owner:  # this member ranks higher, until her erasure removes it
        replica.write(key, Write(lambda editor: editor.add(_TENANCY, tenancy), tenancy.owner))
    record = read(replica, key)
    if record is not None and record.home.cell == cell:
        _count(replica, key, "uncounted", former.is_counted - tenancy.is_counted)


def note_placed(cell: str, user: str, replica: Replica) -> None:
    store_tenancy(replica, cell, user, Tenancy(Role.PLACED))


def read_revocation(replica: Replica, key: DocumentKey) -> float:
    """Return the time up to which another cell has revoked the user's API keys, or 0."""
    members = replica.document(key).field(_REVOKED_AT).entries(Kind.SET)
    return max((float(member.key) for member in members), default=0.0)


async def load_revocation(service: DocumentService, user: str) -> float:
    rendered, _, _ = await service.read(key_of(user))
    return max(_decode_rendered(rendered.value or b"{}").revoked_at, default=0.0)


def note_revocations(times: dict[str, float], replica: Replica) -> None:
    for user, time in times.items():
        if time > read_revocation(replica, key_of(user)):
            replica.write(key_of(user), Write(partial(_replace, _REVOKED_AT, time)))


def _count(replica: Replica, key: DocumentKey, field: str, change: int) -> None:
    if change:
        replica.write(summary_key(key.partition), Write(partial(Editor.increment, path=(field,), by=change)))


def _replace(path: tuple[str], value: Record | Tenancy | float, editor: Editor) -> None:
    editor.remove(path)
    editor.add(path, value)
