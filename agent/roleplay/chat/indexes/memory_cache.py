"""Keeps the words and vectors of active users' memories, and of the lore, so that a recall by text reads only what has changed since.

Use it on the storage thread. An entry belongs to one `Replica` object, which a failed batch or a new owner replaces.
"""

from collections import OrderedDict
from dataclasses import dataclass, field
from typing import Final, NamedTuple, Protocol

from agent.documents.crdt.document import Document
from agent.documents.interface.jobs import Replica
from agent.documents.interface.scans import Row
from agent.documents.keys import DocumentKey
from agent.roleplay.chat.indexes import memory_model
from agent.roleplay.chat.personas import ids

ENTRY_BYTES: Final = 1500
CHANGE_BYTES: Final = 250
"""Beside the data of their rows."""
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
    size: int = ENTRY_BYTES


class MemoryCache:
    def __init__(self) -> None:
        self._entries: OrderedDict[Scope, CachedRows] = OrderedDict()
        """The most recently used is last."""
        self._scopes: dict[tuple[int, str], set[Scope]] = {}
        """By partition and persona."""
        self._size = 0

    def track(self, replica: Replica, scope: Scope) -> CachedRows:
        """The scope's entry, which may be new."""
        if scope in self._entries and self._entries[scope].replica is not replica:
            self._drop(scope)
        if scope not in self._entries:
            self._entries[scope] = CachedRows(replica)
            self._scopes.setdefault((replica.partition, scope.persona), set()).add(scope)
            self._size += ENTRY_BYTES
        self._entries.move_to_end(scope)
        return self._entries[scope]

    def fill(self, scope: Scope, cached: CachedRows, packed: Packed, capacity: int) -> None:
        """`packed` must have been read after `track` returned the entry. `capacity` bounds the bytes of all entries."""
        if self._entries.get(scope) is not cached or cached.packed is not None:
            return
        cached.packed = packed
        self._grow(cached, packed.size)
        if cached.size > capacity:
            self._drop(scope)
        while self._size > capacity:
            self._drop(next(iter(self._entries)))

    def on_update(self, replica: Replica, key: DocumentKey, document: Document) -> None:
        persona = ids.parse(key.id).persona
        scopes = self._scopes.get((replica.partition, persona))
        if not scopes:
            return
        memory = next((stored.memory for stored in memory_model.read(key, document)), None)
        for scope in list(scopes):
            cached = self._entries[scope]
            if memory is not None and scope == Scope(persona, memory.user or ""):
                term = memory_model.text_term(persona, memory)
                self._note_change(scope, key.id, (term.key, key.id, term.data))
            elif cached.packed is None or key.id in cached.packed.rows or key.id in cached.changes:
                self._note_change(scope, key.id, None)  # every change removes the memory's vectors

    def on_embedded(self, replica: Replica, scope: Scope, key: DocumentKey, records: bytes) -> None:
        cached = self._entries.get(scope)
        if cached is not None and cached.replica is replica:
            self._note_change(scope, key.id, (b"", key.id, records))

    def _note_change(self, scope: Scope, name: str, row: Row | None) -> None:
        """The changes may at most double an entry, so that the capacity holds roughly between two fills."""
        cached = self._entries[scope]
        cached.changes[name] = row
        self._grow(cached, CHANGE_BYTES + (len(row[2]) if row else 0))
        has_doubled = cached.packed is not None and cached.size > 2 * (ENTRY_BYTES + cached.packed.size)
        if has_doubled or len(cached.changes) > CHANGES_MAX:
            self._drop(scope)

    def _grow(self, cached: CachedRows, size: int) -> None:
        cached.size += size
        self._size += size

    def _drop(self, scope: Scope) -> None:
        cached = self._entries.pop(scope)
        self._size -= cached.size
        place = cached.replica.partition, scope.persona
        self._scopes[place].remove(scope)
        if not self._scopes[place]:
            del self._scopes[place]
