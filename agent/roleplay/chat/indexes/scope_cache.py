"""The owner's one cache of its active users: their words, vectors and messages.

These three sections share a bound in bytes, and a user's leave together. Every change of the store
reaches them through `ScopeCache._on_commit`. Edits, erasures, replicated changes, repairs and moves
name their conversations. A restore or a failed batch names none, and empties the cache. Neither does
a commit in which partitions change owners, but the users of the other partitions stay if possible.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

from agent.documents.interface.scans import Scanner
from agent.documents.interface.service import Changed, DocumentService, Edit, State
from agent.documents.keys import DocumentKey
from agent.roleplay.chat.indexes.persona_index import PersonaIndex
from agent.roleplay.chat.indexes.scopes import ActiveScopes, Scope
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.personas.model import COLLECTION
from agent.runtime.task_set import TaskSet


class _Sized(NamedTuple):
    value: Any
    size: int


def _count_changes(state: State, partition: int) -> int:
    return sum(state.clock(partition, COLLECTION).seen.values())


class ScopeCache:
    """Holds the sections of each active scope, and the tasks that load and update them."""

    def __init__(self, service: DocumentService, scanner: Scanner, capacity: int) -> None:
        self.service = service
        self.scanner = scanner
        self.scopes: ActiveScopes[dict[Section[Any], _Sized]] = ActiveScopes(capacity)
        self.tasks = TaskSet()
        service.change_listeners.append(self._on_commit)
        service.receipt_listeners.append(self._on_changes)

    def _on_commit(self, changed: Changed | None, before: State) -> None:
        index = self.service.index_of(COLLECTION)
        while isinstance(index, PersonaIndex) and index.deleted_from:
            self.scopes.drop_around(index.deleted_from.popleft())  # no deleted word may stay
        state = self.service.state
        if changed is None and isinstance(index, PersonaIndex) and state.id == before.id and state.owned != before.owned:
            changed = self._follow_reassignment(list(index.updated), before, state)
        self._on_changes(changed)

    def _follow_reassignment(self, updated: list[tuple[int, DocumentKey]], before: State, state: State) -> Changed:
        """Keep the partitions that have stayed, if `updated` accounts for all their changes, and return those changes."""
        changed: Changed = {}
        kept = set()
        for partition in before.owned & state.owned:
            old, new = before.positions[partition], state.positions[partition]
            keys = [key for revision, key in updated if key.partition == partition and old.revision < revision <= new.revision]
            has_no_other_writer = new.owner == old.owner and new.number in (old.number, old.number + 1)
            if has_no_other_writer and len(keys) == _count_changes(state, partition) - _count_changes(before, partition):
                kept.add(partition)
                changed |= dict.fromkeys(keys)
        self.scopes.keep_only(kept)
        return changed

    def _on_changes(self, changed: Changed | None) -> None:
        if changed is None:
            self.scopes.clear()
            return
        for key, edits in changed.items():
            if ids.conversation_name(key):
                scope = Scope.around(key)[-1]
                for section, kept in list((self.scopes.peek(scope) or {}).items()):
                    section.on_change(scope, kept.value, key, edits)


class Section[T]:
    """One kind of value in the cache. `capacity` bounds the bytes of a single scope's value."""

    def __init__(self, cache: ScopeCache, capacity: int) -> None:
        self.capacity = capacity
        self._service = cache.service
        self._scanner = cache.scanner
        self._scopes = cache.scopes
        self._tasks = cache.tasks

    def on_change(self, scope: Scope, value: T, key: DocumentKey, edits: list[Edit] | None) -> None:
        """Follow a change of one of the scope's conversations. None stands for any change."""

    def peek(self, scope: Scope) -> T | None:
        kept = (self._scopes.peek(scope) or {}).get(self)
        return None if kept is None else kept.value

    def _use(self, scope: Scope, create: Callable[[], T]) -> T:
        sections = self._scopes.use(scope, dict)
        if self not in sections:
            sections[self] = _Sized(create(), 0)
        value: T = sections[self].value
        return value

    def _resize(self, scope: Scope, value: T, size: int) -> None:
        """Record a value's size, unless it has been dropped."""
        sections = self._scopes.peek(scope)
        if sections is not None and self.peek(scope) is value:
            sections[self] = _Sized(value, size)
            self._scopes.resize(scope, sections, sum(kept.size for kept in sections.values()))

    def _drop(self, scope: Scope) -> None:
        sections = self._scopes.peek(scope)
        if sections is not None and sections.pop(self, None) is not None:
            self._scopes.resize(scope, sections, sum(kept.size for kept in sections.values()))

    async def _conversations(self, scope: Scope) -> list[DocumentKey]:
        (keys,) = await self._scanner.run([scope.partition], scope.conversations)
        return keys
