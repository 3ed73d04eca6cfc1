"""Keeps the words and vectors of the users who have very many memories, so that a recall by text reads only what has changed since.

Use it on the storage thread. An entry belongs to one `Replica` object, which a failed batch or a new owner replaces.
"""

from dataclasses import dataclass, field
from typing import Final, NamedTuple, Protocol

from agent.documents.crdt.document import Document
from agent.documents.interface.jobs import Replica
from agent.documents.interface.scans import Row
from agent.documents.keys import DocumentKey
from agent.roleplay.chat.indexes import memory_model
from agent.roleplay.chat.personas import ids

ROWS_MIN: Final = 2000
CHANGES_MAX: Final = 500
"""After this many, the rows are read again."""


class Packed(Protocol):
    """Index rows in a form that is quick to search."""

    rows: dict[str, int]
    """Each document's number."""
    size: int
    """In bytes."""


class Scope(NamedTuple):
    persona: str
    user: str
    """Empty for the lore."""
    model_tag: int | None = None
    """Selects the vectors of an embedding model instead of the words."""


@dataclass(slots=True)
class CachedRows:
    replica: Replica
    packed: Packed | None = None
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

    def fill(self, scope: Scope, cached: CachedRows, packed: Packed, capacity: int) -> None:
        """`packed` must have been read after `track` returned the entry. `capacity` bounds the bytes of all entries."""
        if self._entries.get(scope) is not cached:
            return
        cached.packed = packed
        if len(packed.rows) < ROWS_MIN:
            del self._entries[scope]
        while sum(entry.packed.size for entry in self._entries.values() if entry.packed is not None) > capacity:
            del self._entries[next(iter(self._entries))]

    def on_update(self, replica: Replica, key: DocumentKey, document: Document) -> None:
        entries = {scope: cached for scope, cached in self._entries.items() if cached.replica is replica}
        if not entries:
            return
        persona = ids.parse(key.id).persona
        memory = next((stored.memory for stored in memory_model.read(key, document)), None)
        for scope, cached in entries.items():
            if memory is not None and scope == Scope(persona, memory.user or ""):
                term = memory_model.text_term(persona, memory)
                cached.changes[key.id] = term.key, key.id, term.data
            elif cached.packed is None or key.id in cached.packed.rows or key.id in cached.changes:
                cached.changes[key.id] = None  # every change removes the memory's vectors
            self._drop_if_outdated(scope, cached)

    def on_embedded(self, replica: Replica, scope: Scope, key: DocumentKey, records: bytes) -> None:
        cached = self._entries.get(scope)
        if cached is not None and cached.replica is replica:
            cached.changes[key.id] = b"", key.id, records
            self._drop_if_outdated(scope, cached)

    def _drop_if_outdated(self, scope: Scope, cached: CachedRows) -> None:
        if len(cached.changes) > CHANGES_MAX:
            del self._entries[scope]
