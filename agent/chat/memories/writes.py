"""Stores, forgets and retires a persona's memories.

Each memory is a document. A persona's shared document may still hold some, and
each write moves some of them out.

In the spread layout, a memory about a user lies in that user's partition. All users share one space of memory IDs, so a request that
names an ID first looks for the places that hold it. It never replaces another user's memory.
"""

import asyncio
import random
import time
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from typing import Final
from weakref import WeakValueDictionary

from msgspec import Struct
from msgspec.structs import replace

from agent.chat.indexes import memory_model
from agent.chat.indexes.memory_model import Memory, StoredMemory, own_key, shared_key
from agent.chat.indexes.ranking import Rank, Ranking
from agent.chat.personas import ids
from agent.chat.personas.layout import ChatRequests
from agent.chat.personas.model import COLLECTION
from agent.chat.personas.routing import user_in
from agent.core.clocks.vector import merge
from agent.documents.crdt.editor import EditError, Editor
from agent.documents.crdt.entries import Change
from agent.documents.interface.jobs import Need, Replica, Write
from agent.documents.interface.owners import Operation
from agent.documents.interface.scans import Reader, Scanner
from agent.documents.interface.service import NotOwnerError, Versioned
from agent.documents.keys import DocumentKey
from agent.documents.replication.core.partitions import partition_of
from agent.runtime.api.errors import NO, ApiError

MOVES_PER_WRITE: Final = 250
EVICTIONS_PER_WRITE: Final = 256
COUNTED_PER_WRITE: Final = 1000
"""Retention counts the user's memories. With a higher limit than this, only a share of the writes enforce it."""
SPARED_MAX: Final = 100
"""Retention spares a user's newest tenth, up to this many. Otherwise important old memories would leave no room for new ones."""


class Search(Struct, frozen=True, array_like=True):
    persona: str
    memory_id: str
    partitions: list[int]


class Place(Struct, frozen=True, array_like=True):
    """A document that holds a memory. The shared one goes by the name of the memory's own."""

    document: str
    user: str | None
    time: float


class MemoryWrite(Struct, frozen=True, array_like=True):
    """A request's write in another partition. Without `memory`, it is a deletion."""

    document: str
    memory_id: str
    request: str
    fingerprint: bytes
    memory: Memory | None = None
    vector: bytes = b""


FIND: Final = Operation("memories.find", Search, list[Place])
_WRITE: Final = Operation("memories.write", MemoryWrite, dict[str, int])


def read_stored(replica: Replica, key: DocumentKey) -> list[StoredMemory]:
    return memory_model.read(key, replica.document(key))


def move_shared(replica: Replica, persona: str) -> Change | None:
    """Give some shared memories their own documents. A copy keeps its original's stamp, so a later write or deletion wins everywhere."""
    batch = read_stored(replica, shared_key(persona))[:MOVES_PER_WRITE]
    moving = {own_key(persona, stored.memory.id): stored for stored in batch}
    if not moving or replica.database.is_full:
        return None
    replica.store.prefetch(moving)
    for key, stored in moving.items():
        if replica.document(key).stamp < stored.entry.stamp:
            copy = partial(memory_model.write, memory=stored.memory, vector=stored.vector())
            replica.write(key, Write(copy, stored.entry.subject, stamp=stored.entry.stamp, unlimited=True))
    return _remove_shared(replica, persona, [stored.memory.id for stored in moving.values()])


def _remove_shared(replica: Replica, persona: str, memory_ids: list[str]) -> Change | None:
    if not any(name in replica.document(shared_key(persona)).field(("memories",)).children for name in memory_ids):
        return None
    return replica.write(shared_key(persona), Write(lambda editor: memory_model.remove(editor, *memory_ids)))


def _taken(memory_id: str) -> str:
    return f"id: found {memory_id!r}, which a memory about another user has; use an ID for each user, such as USER/{memory_id}"


def _places_to_replace(memory: Memory, places: list[Place]) -> list[Place]:
    """Raises ApiError (409) if the ID is another user's. Several users have the same ID only after writes at the same moment."""
    users = {place.user for place in places if place.user}
    if memory.user is None:
        if len(users) > 1:
            raise ApiError(409, "conflict", f"id: found {memory.id!r}, which memories about several users have; name the `user`", NO)
        return places
    if users and memory.user not in users:
        raise ApiError(409, "conflict", _taken(memory.id), NO)
    return [place for place in places if not place.user or place.user == memory.user]


def _write_own(editor: Editor, key: DocumentKey, memory: Memory, vector: bytes) -> None:
    """Another user may have taken the ID since the request looked for it."""
    if memory.id in editor.document.field(("memories",)).children:
        holders = {stored.memory.user for stored in memory_model.read(key, editor.document) if stored.memory.id == memory.id}
        if holders - {None, "", memory.user}:
            raise EditError("conflict", _taken(memory.id))
    memory_model.write(editor, memory, vector)


def _remove_evicted(editor: Editor, shared_id: str | None) -> None:
    names = [shared_id] if shared_id else list(editor.document.field(("memories",)).children)
    memory_model.remove(editor, *names)


def _weakest(ranking: Ranking, shared: list[Memory], limit: int, reader: Reader) -> list[tuple[Rank, str | None]]:
    """The memories beyond the limit, with the ID of each shared one. The newest few are spared."""
    excess = min(ranking.count(reader) + len(shared) - limit, EVICTIONS_PER_WRITE)
    if excess <= 0:
        return []
    spared = min(max(limit // 10, 1), SPARED_MAX)
    times = [*ranking.newest_times(reader, spared), *(memory.time for memory in shared)]
    before = sorted(times)[-spared]
    lowest = ranking.select(reader, excess, lowest=True, before=before)
    ranks: list[tuple[Rank, str | None]] = [(rank, None) for rank in lowest]
    for memory in shared:
        if memory.time < before:
            ranks.append((Rank(ranking.score(memory), memory.time, shared_key(ranking.persona).id), memory.id))
    return sorted(ranks, key=lambda item: item[0])[:excess]


def _evict(evicted: list[tuple[DocumentKey, str | None]], replica: Replica) -> Change:
    changes = [replica.write(key, Write(partial(_remove_evicted, shared_id=shared_id))) for key, shared_id in evicted]
    return changes[-1]


class Memories:
    def __init__(self, requests: ChatRequests, scanner: Scanner) -> None:
        self._service = requests.service
        self._layout = requests.layout
        self._forwarder = requests.forwarder
        self._scanner = scanner
        self._config = requests.config
        self._retaining: WeakValueDictionary[tuple[str, str], asyncio.Lock] = WeakValueDictionary()
        self._forwarder.handle(FIND, self._find_here)
        self._forwarder.handle(_WRITE, self._write_here)

    def key(self, public_key: DocumentKey, user: str | None) -> DocumentKey:
        """Where a document with a user's memory is stored."""
        return ids.spread(public_key.id, user) if user and self._layout.is_spread else public_key

    # -- requests

    async def remember(
        self, persona: str, memory: Memory, vector: bytes, write: Write, deadline: float, *, is_new: bool
    ) -> Versioned[None]:
        """Store or replace a memory. `write` has the request's idempotency key and guard. A memory that names no user keeps its own."""
        places: list[Place] = []
        if not is_new:
            is_named_for_user = memory.user is not None and user_in(memory.id) == memory.user
            partitions = {partition_of(persona), partition_of(memory.id)} if is_named_for_user else None
            places = await self._find(persona, memory.id, partitions, deadline)
        places = _places_to_replace(memory, places)
        if memory.user is None and places:
            memory = replace(memory, user=max(places, key=lambda place: place.time).user)
        key = self.key(own_key(persona, memory.id), memory.user)
        stored = MemoryWrite(key.id, memory.id, write.request, write.fingerprint, memory, vector)
        return await self._write_everywhere(stored, places, write, deadline)

    async def forget(self, persona: str, memory_id: str, write: Write, deadline: float) -> Versioned[None]:
        """The most likely place is deleted in any case, which also covers a memory that has yet to arrive from another region."""
        places = await self._find(persona, memory_id, None, deadline) if self._layout.is_spread else []
        key = self.key(own_key(persona, memory_id), user_in(memory_id))
        deletion = MemoryWrite(key.id, memory_id, write.request, write.fingerprint)
        return await self._write_everywhere(deletion, places, write, deadline)

    async def forget_recalled(self, persona: str, memory: Memory, write: Write, deadline: float) -> Versioned[None]:
        """Like `forget`, for a memory whose user is known."""
        own = own_key(persona, memory.id)
        places: list[Place] = []
        if self._layout.is_spread:
            partition = partition_of(memory.user or persona)
            places = await self._find(persona, memory.id, [partition], deadline)
        key = self.key(own, memory.user)
        deletion = MemoryWrite(key.id, memory.id, "", b"")
        return await self._write_everywhere(deletion, places, write, deadline)

    async def _write_everywhere(self, first: MemoryWrite, places: list[Place], write: Write, deadline: float) -> Versioned[None]:
        """Make one write, and then delete the memory from its other places."""
        others = {place.document for place in places} - {first.document}
        remote = [MemoryWrite(document, first.memory_id, first.request, first.fingerprint) for document in sorted(others)]
        if self._service.serves(partition_of(first.document)):
            written = await self._apply(first, write)
        else:
            written = Versioned(None, {})
            remote = [first, *remote]
        for one in remote:
            version = await self._forwarder.call(partition_of(one.document), _WRITE, one, deadline)
            written = Versioned(None, merge(written.version, version))
        return written

    async def _find(self, persona: str, memory_id: str, partitions: Iterable[int] | None, deadline: float) -> list[Place]:
        if self._layout.is_spread:
            await self._layout.settle(persona, [own_key(persona, memory_id).id], deadline)
        parts = await self._layout.gather(persona, partitions, FIND, partial(Search, persona, memory_id), deadline)
        return [place for part in parts for place in part]

    # -- this agent's partitions

    async def _find_here(self, search: Search, peer: str) -> list[Place]:
        own = own_key(search.persona, search.memory_id)
        shared = shared_key(search.persona)
        keys = [own, shared] if partition_of(search.persona) in search.partitions else []
        if self._layout.is_spread:
            keys += [DocumentKey(COLLECTION, ids.PREFIXES[partition] + own.id) for partition in search.partitions]
        found = await self._service.inspect_each(keys, read_stored)
        places = []
        for memories in found.value:
            for stored in memories:
                if stored.memory.id == search.memory_id:
                    document = own.id if stored.key == shared else stored.key.id
                    places.append(Place(document, stored.memory.user, stored.memory.time))
        return places

    async def _write_here(self, change: MemoryWrite, peer: str) -> dict[str, int]:
        write = Write(Editor.delete, "", change.request, change.fingerprint)
        written = await self._apply(change, write)
        return written.version

    async def _apply(self, change: MemoryWrite, write: Write) -> Versioned[None]:
        """Store or delete a memory in one of this agent's partitions, and enforce retention after storing one."""
        key = DocumentKey(COLLECTION, change.document)
        memory = change.memory
        if ids.is_spread(key.id):
            write = self._layout.prepare(key, write)
        elif not self._layout.is_spread:
            write = self._layout.unless_spread(write)
        if memory is None:
            return await self._delete(key, change.memory_id, write._replace(edit=Editor.delete))
        edit = partial(_write_own, key=key, memory=memory, vector=change.vector)
        written = await self._store(key, memory.id, write._replace(edit=edit, subject=memory.user or ""))
        if random.random() * self._config.memories_max > COUNTED_PER_WRITE:
            return written
        ranking = Ranking(ids.parse(key.id).persona, memory.user or "", time.time(), self._config.half_life)
        with suppress(ApiError, NotOwnerError):  # the memory is stored, and the next write enforces retention
            async with self._retaining.setdefault((ranking.persona, memory.user or ""), asyncio.Lock()):
                return await self._retain(ranking, key) or written
        return written

    async def _store(self, own: DocumentKey, memory_id: str, write: Write) -> Versioned[None]:
        if ids.is_spread(own.id):
            return await self._service.write(own, write)
        persona = ids.parse(own.id).persona
        shared = shared_key(persona)

        def edit(replica: Replica) -> Change:
            change = replica.write(own, write)
            change = _remove_shared(replica, persona, [memory_id]) or change
            return move_shared(replica, persona) or change

        return await self._service.transact(own, edit, [Need(own, None, write.request), Need(shared)])

    async def _delete(self, own: DocumentKey, memory_id: str, write: Write) -> Versioned[None]:
        """Deleting the memory's own document also covers a copy that another region is moving there."""
        if ids.is_spread(own.id):
            return await self._service.write(own, write)
        persona = ids.parse(own.id).persona
        shared = shared_key(persona)

        def edit(replica: Replica) -> Change:
            originals = [stored for stored in read_stored(replica, shared) if stored.memory.id == memory_id]
            after_originals = [stored.entry.stamp + 1 for stored in originals]
            stamp = max([replica.store.stamp_now(), *after_originals])
            change = replica.write(own, write._replace(stamp=stamp))
            return _remove_shared(replica, persona, [memory_id]) or change

        return await self._service.transact(own, edit, [Need(own, None, write.request), Need(shared)])

    async def _retain(self, ranking: Ranking, written: DocumentKey) -> Versioned[None] | None:
        """Drop the user's weakest memories beyond the limit, in the partition of the one just written."""
        limit = self._config.memories_max
        shared_document = shared_key(ranking.persona)
        shared: list[Memory] = []
        if not ids.is_spread(written.id):
            found = await self._service.inspect(shared_document, partial(memory_model.read, shared_document))
            shared = [stored.memory for stored in found.value if ranking.covers(stored.memory)]

        (weak,) = await self._scanner.run([partition_of(written.id)], partial(_weakest, ranking, shared, limit))
        evicted = [(DocumentKey(COLLECTION, rank.document), shared_id) for rank, shared_id in weak]
        if not evicted:
            return None

        return await self._service.transact(written, partial(_evict, evicted), [Need(key) for key, _ in evicted])
