"""Named versions of a room. The document `ROOM/@versions` lists them, and `ROOM/@versions/#/HASH` holds each one's snapshot.

A document's ID outlives its erasure, so it must not contain the name.
"""

import asyncio
import time
from functools import partial
from hashlib import blake2b
from typing import Final

from msgspec import Struct
from msgspec.json import Decoder

from agent.documents.crdt.document import Document
from agent.documents.crdt.editor import EditError, Editor
from agent.documents.crdt.entries import Change, Entry, Kind
from agent.documents.interface.jobs import Need, Replica, Write
from agent.documents.interface.owners import Forwarder, Operation
from agent.documents.interface.scans import id_scans
from agent.documents.interface.service import DocumentService
from agent.documents.keys import DocumentKey, range_below
from agent.documents.stored_names import MarkerPath
from agent.documents.yjs.versions import SUFFIX, RoomVersion
from agent.roleplay.rooms.storage import entries as yjs_entries
from agent.roleplay.rooms.storage import migrations

JOIN_S: Final = 10.0
_EMPTY_SNAPSHOT: Final = b"\0\0"


class Query(Struct, frozen=True, array_like=True):
    room: DocumentKey
    name: str = ""
    snapshot: bytes = b""
    request: str = ""

    @property
    def index_key(self) -> DocumentKey:
        return DocumentKey(self.room.collection, self.room.id + SUFFIX)

    @property
    def name_hash(self) -> str:
        return blake2b(f"{self.room.id}/{self.name}".encode(), digest_size=16).hexdigest()

    @property
    def content_key(self) -> DocumentKey:
        return DocumentKey(self.room.collection, f"{self.room.id}{SUFFIX}/#/{self.name_hash}")


LIST: Final = Operation("yjs.versions", Query, list[RoomVersion])
SAVE: Final = Operation("yjs.save_version", Query, list[RoomVersion])
LOAD: Final = Operation("yjs.load_version", Query, list[bytes])
DELETE: Final = Operation("yjs.delete_version", Query, bool)
_decode_version = Decoder(RoomVersion).decode


def _versions(index: Document) -> list[RoomVersion]:
    latest = []
    for field in index.root.children.values():
        if entries := field.entries(Kind.REGISTER):
            latest.append(max(entries, key=Entry.order))
    return [_decode_version(entry.value) for entry in sorted(latest, key=Entry.order)]


def documents_of_versions(replica: Replica, room: DocumentKey) -> list[DocumentKey]:
    """The list of a room's versions and their snapshots, without deleted ones."""
    index = Query(room).index_key
    snapshots = id_scans.between(replica, room.collection, *range_below(index.id))
    keys = [index, *(DocumentKey(room.collection, name) for name in snapshots)]
    return [key for key in keys if replica.load(key).exists]


def _has_lost_content(replica: Replica, room: DocumentKey) -> bool:
    """Whether a deletion or an erasure has emptied the room."""
    document = replica.document(room)
    is_erased = not document.exists and bool(document.markers(MarkerPath.ROOM_ERASED))
    return is_erased or document.deletion is not None


def _write_version(query: Query, replica: Replica) -> Change:
    """Store the snapshot and list it, unless the request has done so before."""
    for earlier in replica.changes_of_request(query.index_key, query.request):
        if earlier.fingerprint not in (query.name_hash.encode(), migrations.version_fingerprint(query.name)):
            raise EditError("idempotency_mismatch", "this Idempotency-Key was already used for a different request")
        return earlier
    if query.name in replica.document(query.index_key).root.children:
        raise EditError("conflict", f"the room already has a version named {query.name!r}")
    if query.snapshot != _EMPTY_SNAPSHOT and _has_lost_content(replica, query.room):
        raise EditError("conflict", "the room was deleted")
    yjs_entries.write_update(replica, query.content_key, query.snapshot)
    replica.write(query.content_key, Write(lambda editor: editor.set(("name",), query.name), unlimited=True))  # for exports
    version = RoomVersion(query.name, round(time.time(), 3), len(query.snapshot))
    listing = Write(lambda editor: editor.set((query.name,), version), "", query.request, query.name_hash.encode())
    return replica.write(query.index_key, listing)


class VersionStorage:
    """Lists, saves, loads and deletes a room's versions at the owner of its partition."""

    def __init__(self, forwarder: Forwarder, service: DocumentService) -> None:
        self._service = service
        forwarder.handle(LIST, self.list_all)
        forwarder.handle(SAVE, self.save)
        forwarder.handle(LOAD, self.load)
        forwarder.handle(DELETE, self.delete)

    async def _prepare(self, query: Query) -> None:
        self._service.key(query.room.collection, f"{query.index_key.id}/{query.name}")  # limits the name's length
        await self._service.wait_joined(asyncio.get_running_loop().time() + JOIN_S)

    async def list_all(self, query: Query, peer: str) -> list[RoomVersion]:
        await self._prepare(query)
        return (await self._service.inspect(query.index_key, _versions)).value

    async def load(self, query: Query, peer: str) -> list[bytes]:
        await self._prepare(query)
        found = await self._service.inspect(query.content_key, yjs_entries.entries_of)
        if not found.value:
            found = await self._service.inspect(migrations.version_key(query.room, query.name), yjs_entries.entries_of)
        return [stored.update() for stored in yjs_entries.stored_updates(found.value)]

    async def save(self, query: Query, peer: str) -> list[RoomVersion]:
        await self._prepare(query)
        write = partial(_write_version, query)
        await self._service.transact(query.index_key, write, Need(query.index_key, None, query.request))
        return await self.list_all(query, peer)

    async def delete(self, query: Query, peer: str) -> bool:
        def write(replica: Replica) -> Change:
            replica.write(query.index_key, Write(lambda editor: editor.remove((query.name,))))
            migrations.delete_version(replica, query.room, query.name)
            return replica.write(query.content_key, Write(Editor.delete))

        exists = any(version.name == query.name for version in await self.list_all(query, peer))
        if exists:
            await self._service.transact(query.index_key, write, Need(query.index_key))
        return exists
