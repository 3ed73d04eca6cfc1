"""Caches other owners' documents that every user's requests need, such as a character and its lore.

Nothing is invalidated by message or by time. A commit that changes such a document marks that in its partition's position, and a reader
first reads the positions from the database that the owners share. So a write waits for no other agent, and no read that begins after its
commit can miss it. An owner of an earlier release keeps no marks, so nothing from its partitions is cached.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, NamedTuple

from cachetools import LRUCache

from agent.documents.engine.jobs import State
from agent.documents.forwarding.forwarder import Forwarder, Operation
from agent.documents.keys import DocumentKey
from agent.documents.queries import Rendered
from agent.documents.replica import Replica
from agent.documents.replication.core.marks import group_of
from agent.documents.service import DocumentService, Versioned
from agent.documents.store import Changed, NotOwnerError
from agent.runtime.api.errors import ApiError

ENTRY_BYTES: Final = 500


class Fetched[T](NamedTuple):
    value: T
    commit: int
    """What `settled_commit` returned at the owner before it read the value."""
    size: int = 0


@dataclass(slots=True)
class _Entry[T]:
    value: T
    commit: int
    size: int


async def settled_commit(service: DocumentService, key: DocumentKey) -> int:
    """At the owner, the number of the partition's last commit. 0 while a received change to the key's group waits to be applied."""
    group = group_of(*key)

    def read(replica: Replica) -> int:
        is_waiting = replica.snapshots or any(group_of(*waiting) == group for waiting in replica.inbox.documents)
        return 0 if is_waiting else replica.store.view.positions[replica.partition].number

    return await service.on_replica(key.partition, read, fresh=True)


async def read_positions(service: DocumentService, partition: int) -> bool:
    """Call it in each request before `RemoteCache.get`. False if the partition is this agent's, or only its owner can answer."""

    def may_cache() -> bool:
        is_remote = service.shares_partitions and not service.serves(partition)
        return is_remote and not service.is_impaired and service.state.positions[partition].marks is not None

    if not may_cache():
        return False
    try:
        await service.refresh()
    except ApiError, NotOwnerError:
        return False
    return may_cache()


class RemoteCache[T]:
    """Holds one value for each key, which may depend on any document of the key's group."""

    def __init__(self, service: DocumentService, capacity: int) -> None:
        self._service = service
        self._capacity = capacity
        self._entries = self._empty()
        service.change_listeners.append(self._on_commit)

    def _empty(self) -> LRUCache[DocumentKey, _Entry[T]]:
        return LRUCache(self._capacity, lambda entry: entry.size)

    def get(self, key: DocumentKey) -> T | None:
        """The value, if it was still current at `read_positions`."""
        entry = self._entries.get(key)
        position = self._service.state.positions[key.partition]
        group = group_of(*key)
        if entry is None or position.marks is None or group is None:
            return None
        if position.marks.changed_at(group) > entry.commit:
            del self._entries[key]
            return None
        entry.commit = max(entry.commit, position.number)
        return entry.value

    async def fill(self, key: DocumentKey, fetch: Callable[[], Awaitable[Fetched[T]]]) -> T:
        entries = self._entries
        fetched = await fetch()
        size = fetched.size + ENTRY_BYTES
        if fetched.commit and size <= self._capacity:
            entries[key] = _Entry(fetched.value, fetched.commit, size)
        return fetched.value

    def _on_commit(self, changed: Changed | None, before: State) -> None:
        """A database that has been reopened may have lost commits, and reuse their numbers. Fills in flight go to the former table."""
        if changed is None:
            self._entries = self._empty()


class _Document(NamedTuple):
    rendered: Rendered
    version: dict[str, int]
    commit: int


_READ: Final = Operation("remote_cache.document", DocumentKey, _Document)


class RemoteDocuments:
    """Reads single documents of other owners."""

    def __init__(self, service: DocumentService, forwarder: Forwarder) -> None:
        self._service = service
        self._forwarder = forwarder
        self._cache: RemoteCache[Versioned[Rendered]] = RemoteCache(service, service.config.cache // 16)
        forwarder.handle(_READ, self._read_here)

    async def read(self, key: DocumentKey, deadline: float) -> Versioned[Rendered]:
        """Raises NotOwnerError if the caller must ask the document's owner."""
        if group_of(*key) is None or not await read_positions(self._service, key.partition):
            raise NotOwnerError

        async def fetch() -> Fetched[Versioned[Rendered]]:
            rendered, version, commit = await self._forwarder.call(key.partition, _READ, key, deadline)
            return Fetched(Versioned(rendered, version), commit, rendered.size())

        with suppress(ApiError):  # such as from an earlier release that has just taken over
            return self._cache.get(key) or await self._cache.fill(key, fetch)
        raise NotOwnerError

    async def _read_here(self, key: DocumentKey, peer: str) -> _Document:
        commit = await settled_commit(self._service, key)
        read = await self._service.read(key)
        return _Document(read.value, read.version, commit)
