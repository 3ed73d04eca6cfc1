"""Keeps the index rows of the users who have very many memories, so that a recall by text reads only what has changed since.

Use it on the storage thread. An entry belongs to one `Replica` object, which a failed batch or a new owner replaces.
"""

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, NamedTuple

from agent.chat.indexes import memory_model
from agent.chat.personas import ids
from agent.documents.crdt.document import Document
from agent.documents.interface.jobs import Replica
from agent.documents.interface.scans import Row
from agent.documents.keys import DocumentKey

if TYPE_CHECKING:
    from agent.chat.indexes.text_search import PackedRows

ROWS_MIN: Final = 2000
CHANGES_MAX: Final = 500
"""After this many, the rows are read again."""
CACHE_SHARE: Final = 0.5
"""It takes up to this much of `documents.cache`, in addition."""


class Scope(NamedTuple):
    persona: str
    user: str
    """Empty for the lore."""


@dataclass(slots=True)
class CachedRows:
    replica: Replica
    packed: "PackedRows | None" = None
    """None while they are being read."""
    changes: dict[str, Row | None] = field(default_factory=dict)
    """By document, the rows that have been written or removed since the reading began."""


class MemoryCache:
    def __init__(self) -> None:
        self._entries: dict[Scope, CachedRows] = {}
        """The most recently used is last."""

    def __contains__(self, scope: Scope) -> bool:
        """Any thread may ask."""
        return scope in self._entries

    def track(self, replica: Replica, scope: Scope) -> CachedRows:
        """The scope's entry, which may be new."""
        cached = self._entries.pop(scope, None)
        if cached is None or cached.replica is not replica:
            cached = CachedRows(replica)
        self._entries[scope] = cached
        return cached

    def fill(self, scope: Scope, cached: CachedRows, packed: "PackedRows") -> None:
        """`packed` must have been read after `track` returned the entry."""
        if self._entries.get(scope) is not cached:
            return
        cached.packed = packed
        if len(packed.names) < ROWS_MIN:
            del self._entries[scope]
        capacity = CACHE_SHARE * cached.replica.config.cache
        while sum(entry.packed.size for entry in self._entries.values() if entry.packed is not None) > capacity:
            del self._entries[next(iter(self._entries))]

    def on_update(self, replica: Replica, key: DocumentKey, document: Document) -> None:
        entries = {scope: cached for scope, cached in self._entries.items() if cached.replica is replica}
        if not entries:
            return
        persona = ids.parse(key.id).persona
        memory = next((stored.memory for stored in memory_model.read(key, document)), None)
        for scope, cached in entries.items():
            if memory is not None and scope == (persona, memory.user or ""):
                term = memory_model.text_term(persona, memory)
                cached.changes[key.id] = term.key, key.id, term.data
            elif cached.packed is None or key.id in cached.packed.rows or key.id in cached.changes:
                cached.changes[key.id] = None
            if len(cached.changes) > CHANGES_MAX:
                del self._entries[scope]
