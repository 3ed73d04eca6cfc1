"""Keeps a persona's lore at the owners of its users, so that a popular persona's turns do not all load one owner."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec import Struct
from msgspec.json import Decoder, encode

from agent.documents.interface.owners import Fetched, Operation, RemoteCache, settled_commit
from agent.documents.interface.scans import Scanner
from agent.documents.keys import DocumentKey
from agent.documents.search.meaning import Model
from agent.roleplay.chat.indexes import memory_model, vector_rows
from agent.roleplay.chat.indexes.memory_model import Memory, StoredMemory, section_key
from agent.roleplay.chat.personas.layout import ChatRequests
from agent.runtime.api.errors import ApiError
from agent.runtime.task_set import TaskSet

if TYPE_CHECKING:
    from agent.roleplay.chat.indexes.text_search import PackedRows
    from agent.roleplay.chat.memories.similarity import PackedVectors

BYTES_MAX: Final = 8 * 1024 * 1024
"""Of the texts and vectors. Only its own owner searches larger lore."""
MEMORY_FACTOR: Final = 2
"""A copy takes about this many times its encoded size."""
TIMEOUT_S: Final = 10.0
PAUSE_MIN_S: Final = 0.02
PAUSE_MAX_S: Final = 10.0
FETCHED_BYTES_PER_S: Final = 100_000
"""An owner pauses between fetches to keep this rate. Lore that keeps changing then costs little more than without copies."""
RETRY_S: Final = 1.0
_decode_memories = Decoder(dict[str, Memory]).decode


class LoreQuery(Struct, frozen=True, array_like=True):
    persona: str
    model: Model | None


class WholeLore(Struct, frozen=True, array_like=True):
    commit: int
    memories: bytes = b""
    """JSON, by document. Empty if there is too much."""
    vectors: list[tuple[bytes, str, bytes]] = []


class LoreCopy(NamedTuple):
    memories: dict[str, Memory]
    """By document."""
    words: PackedRows
    vectors: PackedVectors | None
    model: Model | None


class _Known(NamedTuple):
    copy: LoreCopy | None
    """None if the lore is too large."""


_FETCH: Final = Operation("memories.lore", LoreQuery, WholeLore)
type ReadLore = Callable[[str], Awaitable[list[StoredMemory] | None]]
"""Reads a persona's lore at its owner. None if there is too much, and ApiError while it is being indexed."""


def _pack(query: LoreQuery, lore: WholeLore) -> LoreCopy:
    from agent.roleplay.chat.indexes.text_search import PackedRows
    from agent.roleplay.chat.memories.similarity import PackedVectors

    memories = _decode_memories(lore.memories)
    terms = {name: memory_model.text_term(query.persona, memory) for name, memory in memories.items()}
    rows = sorted((term.key, name, term.data) for name, term in terms.items())
    vectors = None if query.model is None else PackedVectors(query.model, [list(lore.vectors)])
    return LoreCopy(memories, PackedRows([list(rows)]), vectors, query.model)


class LoreCopies:
    def __init__(self, requests: ChatRequests, scanner: Scanner, read: ReadLore) -> None:
        self._requests = requests
        self._scanner = scanner
        self._read = read
        capacity = requests.config.search_cache // 8
        self._bytes_max = min(BYTES_MAX, capacity // (2 * MEMORY_FACTOR))
        self._cache: RemoteCache[_Known] = RemoteCache(requests.service, capacity)
        self._fetches = TaskSet()
        self._fetch_at = 0.0
        requests.forwarder.handle(_FETCH, self._read_here)

    def get(self, persona: str, model: Model | None) -> LoreCopy | None:
        """Call `read_positions` first. A missing copy is fetched in the background, and meanwhile the caller asks the lore's owner."""
        known = self._cache.get(section_key(persona))
        if known is not None and (known.copy is None or model in (None, known.copy.model)):
            return known.copy
        if not self._fetches and time.monotonic() >= self._fetch_at:
            self._fetches.start(self._fill(LoreQuery(persona, model)))
        return None

    async def _fill(self, query: LoreQuery) -> None:
        key = section_key(query.persona)
        try:
            async with asyncio.timeout(TIMEOUT_S):
                await self._cache.fill(key, partial(self._fetch, key, query))
        except ApiError, TimeoutError:
            self._fetch_at = time.monotonic() + RETRY_S

    async def _fetch(self, key: DocumentKey, query: LoreQuery) -> Fetched[_Known]:
        lore = await self._requests.forwarder.call(key.partition, _FETCH, query, self._requests.loop.time() + TIMEOUT_S)
        pause_s = PAUSE_MIN_S + (len(lore.memories) or BYTES_MAX) / FETCHED_BYTES_PER_S
        self._fetch_at = time.monotonic() + min(pause_s, PAUSE_MAX_S)
        if not lore.memories:
            return Fetched(_Known(None), lore.commit)
        copy = await asyncio.to_thread(_pack, query, lore)
        size = MEMORY_FACTOR * len(lore.memories) + copy.words.size + (copy.vectors.size if copy.vectors else 0)
        return Fetched(_Known(copy), lore.commit, size)

    async def _read_here(self, query: LoreQuery, peer: str) -> WholeLore:
        key = section_key(query.persona)
        commit = await settled_commit(self._requests.service, key)
        found = await self._read(query.persona)
        if found is None:
            return WholeLore(commit)
        memories = encode({stored.key.id: stored.memory for stored in found if not stored.memory.user})
        vectors = []
        if (model := query.model) is not None:
            (pages,) = await self._scanner.run([key.partition], lambda rows: list(vector_rows.memory_pages(rows, model, query.persona, "")))
            vectors = [(bytes(row_key), name, bytes(data)) for page in pages for row_key, name, data in page]
        size = len(memories) + sum(len(data) for _, _, data in vectors)
        return WholeLore(commit, memories, vectors) if size <= self._bytes_max else WholeLore(commit)
