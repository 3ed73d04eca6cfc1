"""Stores, forgets and retires a persona's memories.

Each memory is a document: lore in the persona's partition, and a memory about a user in that user's. All users share one space of memory
IDs, so a request that names an ID first looks for the places that hold it. It never replaces another user's memory.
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

from agent.core.clocks.vector import merge
from agent.documents.crdt.editor import EditError, Editor
from agent.documents.crdt.entries import Change
from agent.documents.interface.jobs import Need, Replica, Write
from agent.documents.interface.owners import Operation
from agent.documents.interface.scans import Reader, Scanner
from agent.documents.interface.service import NotOwnerError, Versioned
from agent.documents.keys import DocumentKey
from agent.documents.replication.core.partitions import partition_of
from agent.roleplay.chat.indexes import memory_model
from agent.roleplay.chat.indexes.memory_model import Memory, StoredMemory, own_key
from agent.roleplay.chat.indexes.ranking import Rank, Ranking
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.personas.layout import LAYOUT, ChatRequests
from agent.roleplay.chat.personas.model import COLLECTION
from agent.roleplay.chat.personas.routing import user_in
from agent.runtime.api.errors import NO, ApiError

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
    """A document that holds a memory."""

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


def key_for_user(public_key: DocumentKey, user: str | None) -> DocumentKey:
    """Where a document with a user's memory is stored, or without a user with lore."""
    return ids.spread(public_key.id, user) if user else public_key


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


def _user_to_keep(memory_id: str, places: list[Place], *, is_lore: bool) -> str | None:
    """The user of a memory whose request names none. Raises ApiError unless it is declared as lore or replaces a user's memory."""
    user = next((place.user for place in places if place.user), None)
    if is_lore and user:
        raise ApiError(409, "conflict", f"id: found {memory_id!r}, which a memory about a user has; lore needs another ID", NO)
    if not is_lore and not user:
        detail = "expected the `user` whom the memory is about, or `lore=true` for one that every user's prompt may quote"
        raise ApiError(400, "bad_request", detail, NO)
    return user


def _write_own(editor: Editor, key: DocumentKey, memory: Memory, vector: bytes) -> None:
    """Another user may have taken the ID since the request looked for it."""
    if memory.id in editor.document.field(("memories",)).children:
        holders = {stored.memory.user for stored in memory_model.read(key, editor.document) if stored.memory.id == memory.id}
        if holders - {None, "", memory.user}:
            raise EditError("conflict", _taken(memory.id))
    memory_model.write(editor, memory, vector)


def _remove_memories(editor: Editor) -> None:
    memory_model.remove(editor, *editor.document.field(("memories",)).children)


def _weakest(ranking: Ranking, limit: int, reader: Reader) -> list[Rank]:
    """The memories beyond the limit. The newest few are spared."""
    excess = min(ranking.count(reader) - limit, EVICTIONS_PER_WRITE)
    if excess <= 0:
        return []
    spared = min(max(limit // 10, 1), SPARED_MAX)
    before = min(ranking.newest_times(reader, spared))
    return ranking.select(reader, excess, lowest=True, before=before)


def _evict(evicted: list[DocumentKey], replica: Replica) -> Change:
    changes = [replica.write(key, Write(_remove_memories)) for key in evicted]
    return changes[-1]


class Memories:
    def __init__(self, requests: ChatRequests, scanner: Scanner) -> None:
        self._service = requests.service
        self._requests = requests
        self._forwarder = requests.forwarder
        self._scanner = scanner
        self._config = requests.config
        self._retaining: WeakValueDictionary[tuple[str, str], asyncio.Lock] = WeakValueDictionary()
        self._forwarder.handle(FIND, self._find_here)
        self._forwarder.handle(_WRITE, self._write_here)

    # -- requests

    async def remember(
        self, persona: str, memory: Memory, vector: bytes, write: Write, deadline: float, *, is_new: bool, is_lore: bool
    ) -> Versioned[None]:
        """Store or replace a memory. `write` has the request's idempotency key and guard. A memory that names no user keeps its own."""
        places: list[Place] = []
        if not is_new:
            is_named_for_user = memory.user is not None and user_in(memory.id) == memory.user
            partitions = {partition_of(persona), partition_of(memory.id)} if is_named_for_user else None
            places = await self._find(persona, memory.id, partitions, deadline)
        places = _places_to_replace(memory, places)
        if memory.user is None:
            memory = replace(memory, user=_user_to_keep(memory.id, places, is_lore=is_lore))
        key = key_for_user(own_key(persona, memory.id), memory.user)
        stored = MemoryWrite(key.id, memory.id, write.request, write.fingerprint, memory, vector)
        return await self._write_everywhere(stored, places, write, deadline)

    async def forget(self, persona: str, memory_id: str, write: Write, deadline: float) -> Versioned[None]:
        """The most likely place is deleted in any case, which also covers a memory that has yet to arrive from another region."""
        places = await self._find(persona, memory_id, None, deadline)
        key = key_for_user(own_key(persona, memory_id), user_in(memory_id))
        deletion = MemoryWrite(key.id, memory_id, write.request, write.fingerprint)
        return await self._write_everywhere(deletion, places, write, deadline)

    async def forget_recalled(self, persona: str, memory: Memory, write: Write, deadline: float) -> Versioned[None]:
        """Like `forget`, for a memory whose user is known."""
        places = await self._find(persona, memory.id, [partition_of(memory.user or persona)], deadline)
        key = key_for_user(own_key(persona, memory.id), memory.user)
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
        parts = await self._requests.gather(partitions, FIND, partial(Search, persona, memory_id), deadline)
        return [place for part in parts for place in part]

    # -- this agent's partitions

    async def _find_here(self, search: Search, peer: str) -> list[Place]:
        own = own_key(search.persona, search.memory_id)
        keys = [own] if own.partition in search.partitions else []
        keys += [DocumentKey(COLLECTION, ids.PREFIXES[partition] + own.id) for partition in search.partitions]
        found = await self._service.inspect_each(keys, read_stored)
        holders = (stored for memories in found.value for stored in memories if stored.memory.id == search.memory_id)
        return [Place(stored.key.id, stored.memory.user, stored.memory.time) for stored in holders]

    async def _write_here(self, change: MemoryWrite, peer: str) -> dict[str, int]:
        write = Write(Editor.delete, "", change.request, change.fingerprint)
        written = await self._apply(change, write)
        return written.version

    async def _apply(self, change: MemoryWrite, write: Write) -> Versioned[None]:
        """Store or delete a memory in one of this agent's partitions, and enforce retention after storing one."""
        key = DocumentKey(COLLECTION, change.document)
        memory = change.memory
        write = LAYOUT.prepare(key, write)
        if memory is None:
            return await self._service.write(key, write._replace(edit=Editor.delete))
        edit = partial(_write_own, key=key, memory=memory, vector=change.vector)
        written = await self._service.write(key, write._replace(edit=edit, subject=memory.user or ""))
        limit = self._config.memories_max
        if not limit or random.random() * limit > COUNTED_PER_WRITE:
            return written
        ranking = Ranking(ids.parse(key.id).persona, memory.user or "", time.time(), self._config.half_life)
        with suppress(ApiError, NotOwnerError):  # the memory is stored, and the next write enforces retention
            async with self._retaining.setdefault((ranking.persona, memory.user or ""), asyncio.Lock()):
                return await self._retain(ranking, key) or written
        return written

    async def _retain(self, ranking: Ranking, written: DocumentKey) -> Versioned[None] | None:
        """Drop the user's weakest memories beyond the limit, in the partition of the one just written."""
        (weak,) = await self._scanner.run([written.partition], partial(_weakest, ranking, self._config.memories_max))
        evicted = [DocumentKey(COLLECTION, rank.document) for rank in weak]
        if not evicted:
            return None
        return await self._service.transact(written, partial(_evict, evicted), list(map(Need, evicted)))
