"""Scans the index rows of memories for a recall by text or metadata: in the store, or in the `memory_cache` if a user has very many."""

import asyncio
import time
from collections import ChainMap
from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Final, cast

from agent.documents.interface import terms
from agent.documents.interface.jobs import Replica
from agent.documents.interface.scans import Reader, Row, Scanner
from agent.documents.interface.service import Changed, DocumentService, State
from agent.roleplay.chat.indexes import memory_cache, memory_model, vector_rows
from agent.roleplay.chat.indexes.memory_cache import CachedRows, MemoryCache, Packed, Scope
from agent.roleplay.chat.indexes.persona_index import memory_cache_of
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.personas.layout import ChatRequests
from agent.roleplay.chat.personas.model import COLLECTION
from agent.roleplay.chat.scoring.meaning import Meaning

if TYPE_CHECKING:
    from agent.roleplay.chat.indexes.text_search import MemoryScan

PAGE_ROWS: Final = 2000
EMPTY_USES_MAX: Final = 50_000
"""`EmptyScopes` starts again after this many look-ups, which bounds its memory."""


def _pages(reader: Reader, persona: str, user: str | None) -> Iterator[list[Row]]:
    prefix = b"" if user is None else memory_model.user_key(user)
    return terms.pages_with_prefix(reader, memory_model.words_name(persona), prefix, PAGE_ROWS)


class EmptyScopes:
    """Remembers which users have no memories, and which personas no lore. That is usual for chat clients, whose turns then need no scan."""

    def __init__(self, service: DocumentService) -> None:
        self._service = service
        self._users: dict[tuple[int, str], set[str | None]] = {}
        """By partition and persona."""
        self._uses = 0
        service.change_listeners.append(self._on_commit)

    def users(self, partition: int, persona: str) -> set[str | None]:
        """Get the set before a scan, and add to it afterwards. A write in between has discarded it."""
        service = self._service
        if not (service.state.is_open and service.serves(partition) and time.monotonic() < service.state.lease_until):
            return set()
        self._uses += 1
        if self._uses % EMPTY_USES_MAX == 0:
            self._users.clear()
        return self._users.setdefault((partition, persona), set())

    def _on_commit(self, changed: Changed | None, before: State) -> None:
        if changed is None:
            self._users.clear()
        for key in changed or ():
            if key.collection == COLLECTION and (parts := ids.parse(key.id)).section == ids.MEMORIES:
                self._users.pop((key.partition, parts.persona), None)


class IndexScans:
    def __init__(self, requests: ChatRequests, scanner: Scanner) -> None:
        self._service = requests.service
        self._scanner = scanner
        self._capacity = requests.config.search_cache // 2

    @property
    def _cache(self) -> MemoryCache:
        return memory_cache_of(self._service.worker.engine.store.indexes)

    async def run(self, persona: str, user: str | None, partitions: list[int], new_scan: Callable[[], MemoryScan]) -> list[MemoryScan]:
        """`user` is empty for the lore, and None for all memories. The index must be complete."""

        def scan(reader: Reader) -> MemoryScan:
            return new_scan().add(_pages(reader, persona, user))

        home = ids.home_partition(user or persona)
        if user is None or home not in partitions:
            return await self._scanner.run(partitions, scan, slow=user is None)
        scope = Scope(persona, user)
        if scope in self._cache:
            others = [partition for partition in partitions if partition != home]
            scans = await self._scanner.run(others, scan) if others else []
            return [*scans, await self._scan_cached(home, scope, new_scan())]
        scans = await self._scanner.run(partitions, scan)
        if sum(len(one.names) for one in scans) >= memory_cache.ROWS_MIN:
            await self._service.on_replica(home, lambda replica: self._cache.track(replica, scope))
        return scans

    async def similarities(
        self, persona: str, user: str | None, partitions: list[int], meaning: Meaning, count: int
    ) -> list[dict[str, float]]:
        """For each topic, the similarities of the `count` nearest memories, by document. Call it after `run`."""
        from agent.roleplay.chat.memories.similarity import PackedVectors, by_meaning

        by_server = []
        home = ids.home_partition(user or persona)
        if user is not None and home in partitions and Scope(persona, user) in self._cache:
            model = meaning.model
            packed, changes = await self._cached(
                home,
                Scope(persona, user, model.tag),
                lambda reader: PackedVectors(model, vector_rows.memory_pages(reader, model, persona, user)),
            )
            by_server.append(await asyncio.to_thread(packed.by_meaning, changes, meaning, count))
            partitions = [partition for partition in partitions if partition != home]
        if partitions:
            scan = partial(by_meaning, persona=persona, user=user, meaning=meaning, count=count)
            by_server += await self._scanner.run(partitions, scan, slow=user is None)
        return [dict(ChainMap(*by_topic)) for by_topic in zip(*by_server, strict=True)]

    async def _scan_cached(self, partition: int, scope: Scope, scan: MemoryScan) -> MemoryScan:
        from agent.roleplay.chat.indexes.text_search import PackedRows

        packed, changes = await self._cached(partition, scope, lambda reader: PackedRows(_pages(reader, scope.persona, scope.user)))
        return await asyncio.to_thread(scan.add_packed, packed, changes)

    async def _cached[P: Packed](self, partition: int, scope: Scope, read: Callable[[Reader], P]) -> tuple[P, dict[str, Row | None]]:
        """The scope's rows, and the changes since they were read."""

        def look_up(replica: Replica) -> tuple[CachedRows, Packed | None, dict[str, Row | None]]:
            cached = self._cache.track(replica, scope)
            return cached, cached.packed, dict(cached.changes)

        cached, packed, changes = await self._service.on_replica(partition, look_up, fresh=True)
        if packed is not None:
            return cast(P, packed), changes
        (fresh,) = await self._scanner.run([partition], read)
        await self._service.on_replica(partition, lambda _: self._cache.fill(scope, cached, fresh, self._capacity))
        return fresh, changes
