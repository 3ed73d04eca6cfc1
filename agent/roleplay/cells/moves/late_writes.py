"""Delivers what a restored cell has written to a name before it learned that the name had moved away.

The entries keep their stamps, so the name's home merges them like concurrent writes from another region.
If the name is another user's there, they go to `OWNER/recovered/ID` instead, in their owner's cell.
"""

from functools import partial
from typing import Final, NamedTuple

from msgspec import Struct, json
from msgspec.msgpack import Decoder, encode
from msgspec.structs import replace

from agent.documents.crdt.document import Document
from agent.documents.crdt.editor import EditError
from agent.documents.crdt.entries import Entry, EntryId, Kind
from agent.documents.erasure.ownership import share_of
from agent.documents.erasure.records import extents_of
from agent.documents.interface.jobs import Need, Replica
from agent.documents.interface.owners import Operation
from agent.documents.keys import DocumentKey
from agent.documents.replication.core.partitions import partition_of
from agent.roleplay.cells.cell import Cell
from agent.roleplay.cells.directory import records
from agent.roleplay.cells.directory.records import Record
from agent.roleplay.cells.directory.second_homes import owner_in
from agent.roleplay.cells.directory.tenancy import Role, digest
from agent.roleplay.cells.moves import memory_ids, parcels
from agent.roleplay.cells.moves.copy import CALL_S, erasures_of
from agent.roleplay.cells.moves.parcels import START, Parcel
from agent.roleplay.cells.moves.removal import needs_of
from agent.roleplay.cells.moves.target import repeat_erasures
from agent.roleplay.cells.names import chat_name, key_of_chat, name_in, narrowest_name
from agent.roleplay.cells.routing.router import Routed, Router, Use
from agent.roleplay.cells.routing.scenes import SCENE, SceneRequest, parse_response
from agent.roleplay.chat.personas import ids
from agent.roleplay.scenes.api import TURN_S_MIN
from agent.roleplay.scenes.documents import GLOBAL_GROUP
from agent.roleplay.scenes.model import SceneEvent, SceneState
from agent.roleplay.scenes.records import COLLECTION as SCENES
from agent.roleplay.scenes.records import event_key, head_of
from agent.runtime.api.errors import ApiError

TIMEOUT_S: Final = 10.0


class EventId(NamedTuple):
    """The parts of `NAME/@GROUP/GENERATION.SEQUENCE`. They sort in the order of the events."""

    scene: str
    group: str
    generation: int
    sequence: int

    @property
    def head(self) -> DocumentKey:
        return DocumentKey(SCENES, f"{self.scene}/@{self.group}")

    @property
    def key(self) -> DocumentKey:
        return event_key(self.head, self.generation, self.sequence)

    def in_group(self, group: str) -> EventId:
        return self if self.group == GLOBAL_GROUP else self._replace(group=group)


def event_id(key: DocumentKey) -> EventId | None:
    """Parse the key of a scene's event. Returns None for any other."""
    scene, _, rest = key.id.rpartition("/@")
    group, _, number = rest.partition("/")
    generation, _, sequence = number.partition(".")
    if key.collection != SCENES or not (generation.isdecimal() and sequence.isdecimal()):
        return None
    return EventId(scene, group, int(generation), int(sequence))


def request_for(place: EventId, entry: Entry, state: SceneState, turn_s: float) -> SceneRequest | None:
    """Turn the events that another cell has added to a scene into requests to the scene's home.

    A scene has one order, so they go to its end. While they continue the home's scene, they also take their turns.
    Otherwise the home's turn order stays, and an action becomes a post.
    Build the request that repeats an event in a scene with this state. Returns None if it has nothing to add.
    """
    event = json.decode(entry.value, type=SceneEvent)
    continues = event.sequence == state.sequence + 1
    body: dict[str, object]
    if event.kind == "act" and continues and event.author == state.player:
        route, body = "actions", {"player": event.author, "data": event.data}
    elif event.kind in ("act", "post"):
        route, body = "events", {"author": event.author, "data": event.data}
    elif continues:
        players = event.data if event.kind == "turns" else state.players[1:] + state.players[:1]
        route, body = "turns", {"players": players, "turn_s": max(turn_s, TURN_S_MIN)}
    else:
        return None
    parameters = {"scope": b"global"} if place.group == GLOBAL_GROUP else {}
    key = f"merged-{place.sequence}-{entry.stamp}"
    return SceneRequest(f"POST /v1/scenes/{{name}}/{route}", place.scene, parameters, key, json.encode(body), TIMEOUT_S, 0.0)


class _Late(Struct, frozen=True, array_like=True):
    name: str
    parcel: Parcel
    turn_s: float = 0.0
    """With a scene's event."""
    erasures: dict[str, float] = {}
    """When the sender last erased each subject of the parcel."""


class _Destination(NamedTuple):
    cell: str
    """It routes the entries to the name's home."""
    name: str
    key: DocumentKey


LABEL_MAX: Final = 64
"""A digest replaces a longer name in a recovered ID, which must not exceed the limit of IDs."""
_MERGE: Final = Operation("cells.move.merge", _Late, bool)
_MERGE_EVENT: Final = Operation("cells.move.merge_event", _Late, bool)
MERGE_ROLE: Final = Operation("cells.move.merge_role", tuple[str, Role, str], bool)
"""Takes a name, its role at the sender, and the sender if it got that role as a second home."""
_decode_late = Decoder(_Late).decode


async def send_late_writes(cell: Cell, name: str, record: Record) -> None:
    """Send the name's late entries to its home. It can be repeated."""
    writer = "" if record.is_duplicate else record.late_writer
    keys = await cell.documents_of(name)
    owner = await _displaced_owner(cell, name, record)
    is_item = (await records.load_tenancy(cell.service, name)).role <= Role.ITEM
    for key in keys:
        if key.collection == SCENES:
            continue
        if owner and (is_item or ids.conversation_name(key) == name):
            destination = _Destination(cell.name, owner, _recovered_key(key, owner))
        else:
            destination = _Destination(record.target, name, key)
        if await _send_document(cell, name, key, destination, writer) and destination.key != key:
            cell.service.log.warning("cell_name_reused", user=owner, former_id=name)
    for event in sorted(filter(None, map(event_id, keys))):
        await _send_event(cell, name, event, record.target, writer)


async def _displaced_owner(cell: Cell, name: str, record: Record) -> str:
    """Return the owner of this cell's copy, or a stand-in for an erased one, if the name's home has another."""
    owner = await owner_in(cell, cell.name, name)
    tenancy = await records.load_tenancy(cell.service, name)
    if not owner and record.is_duplicate and tenancy.is_astray and not tenancy.is_shared:
        owner = f"erased-{digest(name, cell.name)}"  # the persona's replies to her remain
    if not owner:
        return ""
    # The user whom a chat's prefix names takes it over by writing in it. It is still the same chat.
    is_same = await owner_in(cell, record.target, name) in ("", owner, name_in(name))
    return "" if is_same or owner == name_in(name) else owner


def _recovered_key(key: DocumentKey, owner: str) -> DocumentKey:
    chat_id = ids.conversation_name(key)
    former = chat_id or key.id
    first = name_in(former)
    label = first if len(first) <= LABEL_MAX else digest(first, owner)
    recovered = f"{owner}/recovered/{label}{former.removeprefix(first)}"
    if chat_id:
        return key_of_chat(chat_name(recovered, ids.parse(key.id).persona))
    return DocumentKey(key.collection, recovered)


async def send_role(cell: Cell, name: str, record: Record) -> None:
    """Tell a name's home what this cell knows it to be, such as a placed user."""
    role = (await records.load_tenancy(cell.service, name)).role
    was_late = partial(records.has_stored_tenancy, record.late_writer, name)
    is_late = bool(record.late_writer) and await cell.service.on_replica(partition_of(name), was_late)
    request = name, role, cell.name if record.is_duplicate or is_late else ""
    await cell.call(record.target, partition_of(name), MERGE_ROLE, request, cell.now() + CALL_S)


async def _send(cell: Cell, home: str, operation: Operation[_Late, bool], late: _Late) -> None:
    partition = late.parcel.key.partition
    erasures = await cell.service.on_replica(partition, partial(erasures_of, name=late.name, loaded=[late.parcel]))
    await cell.call(home, partition, operation, replace(late, erasures=erasures), cell.now() + CALL_S)


async def _send_event(cell: Cell, name: str, event: EventId, home: str, writer: str) -> None:
    head, _, _ = await cell.service.inspect(event.head, head_of)
    stored, _, _ = await cell.service.inspect(event.key, lambda document: list(document.entries.values()))
    entries = [entry for entry in stored if entry.kind == Kind.REGISTER and entry.id[0].startswith(writer)]
    if entries and event.generation == head.generation:
        late = _Late(name, Parcel(event.key, [max(entries, key=Entry.order)]), head.scene.turn_s)
        await _send(cell, home, _MERGE_EVENT, late)


async def _send_document(cell: Cell, name: str, key: DocumentKey, to: _Destination, writer: str) -> bool:
    """Send a document's late entries, and return whether it has any."""

    async def send(parcel: Parcel) -> None:
        await _send(cell, to.cell, _MERGE, _Late(to.name, replace(parcel, key=to.key)))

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
    return has_late_writes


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
        for extent in extents_of(replica, subject):
            share = share_of(replica, subject, late.parcel.key, user_only=extent.user_only)
            if stamp < extent.stamp and share.includes(subject, entry.subject):
                return True
    return False


def _scene_lacking(late: _Late, event: EventId, replica: Replica) -> SceneState | None:
    """Return the scene's state, unless it has the event, or has deleted or erased it."""
    (entry,) = late.parcel.entries
    document = replica.document(event.key)
    is_deleted = any(not one.path and one.stamp > entry.stamp for one in document.entries.values())
    if is_deleted or not _missing([entry], document) or _is_erased(replica, late, entry):
        return None
    return head_of(replica.document(event.head)).scene


class LateWrites:
    """Receives them. The name may have moved on meanwhile, so they are routed like any write."""

    def __init__(self, cell: Cell, router: Router) -> None:
        self._cell = cell
        self._router = router
        for operation, handler in ((_MERGE, self._merge_here), (_MERGE_EVENT, self._merge_event_here)):
            cell.forwarder.handle(operation, partial(self._route, operation.name))
            router.handlers[operation.name] = handler

    async def _route(self, kind: str, late: _Late, peer: str) -> bool:
        name = narrowest_name(late.parcel.key) or late.name
        await self._router.run(Routed(name, Use.WRITE, CALL_S / 2, kind, encode(late)))
        return True

    async def _merge_event_here(self, payload: bytes, wait_s: float) -> bytes:
        late = _decode_late(payload)
        event = event_id(late.parcel.key)
        assert event is not None
        await self._cell.commit(event.key.partition, partial(repeat_erasures, erasures=late.erasures))
        find = partial(_scene_lacking, late, event.in_group(self._cell.scene_group))
        state = await self._cell.service.on_replica(event.key.partition, find, fresh=True)
        if state is None or (request := request_for(event, late.parcel.entries[0], state, late.turn_s)) is None:
            return b""
        try:
            parse_response(await self._router.handlers[SCENE.name](encode(request), 0.0))
        except ApiError as error:
            if error.code != "idempotency_mismatch":  # an earlier attempt has added it as an action
                raise
        return b""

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
        repeat_erasures(replica, late.erasures)
        missing = replica.inspect(parcel.key, partial(_missing, parcel.entries))
        entries = [entry for entry in missing if not _is_erased(replica, late, entry)]
        if entries and memory_ids.is_taken(replica, parcel.key, late.name):
            memory_ids.install_renamed(replica, replace(parcel, entries=entries))
            entries = []
        parcels.install(replica, replace(parcel, entries=entries))
