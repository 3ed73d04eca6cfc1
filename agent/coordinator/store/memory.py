"""In-memory storage backend, for tests and for a single replica without durability."""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Collection, Mapping
from typing import Final

from agent.coordinator.store.interfaces import Change, Compacted, Conflict, Entry, Term, TermOver, check_commit

HISTORY_MAX: Final = 65_536
"""Number of changes retained for watches."""
HISTORY_BYTES_MAX: Final = 1024 * 1024
"""The size of those changes. The latest commit's are retained whatever their size."""
CHANGE_BYTES: Final = 200
"""Approximate overhead per change."""


def _size(change: Change) -> int:
    return CHANGE_BYTES + len(change.key) + len(change.value or b"")


class MemoryTerm(Term):
    def __init__(self, store: "MemoryStore", name: str, candidate: str, number: int) -> None:
        super().__init__(name, candidate, number)
        self._store = store

    async def resign(self) -> None:
        self._store.depose(self)


class MemoryStore:
    """Keeps `history_max` changes for watches. `terms_after` must exceed any term that agents remember from an earlier process."""

    def __init__(self, history_max: int = HISTORY_MAX, terms_after: int = 0) -> None:
        self.revision = 0
        self._entries: dict[str, Entry] = {}
        self._changes: deque[Change] = deque()
        self._history_max = history_max
        self._history_bytes = 0
        self._compacted = 0
        self._terms: dict[str, MemoryTerm] = {}
        self._numbers = terms_after
        self._changed = asyncio.Event()
        """Set and replaced on every change."""

    async def get(self, key: str) -> Entry | None:
        return self._entries.get(key)

    async def list(self, prefix: str) -> tuple[list[Entry], int]:
        return [self._entries[key] for key in sorted(self._entries) if key.startswith(prefix)], self.revision

    async def commit(
        self,
        puts: Mapping[str, bytes],
        deletes: Collection[str] = (),
        expect: Mapping[str, int] = {},
        term: Term | None = None,
    ) -> int:
        check_commit(puts, deletes, expect)
        if term is not None and self._terms.get(term.name) is not term:
            raise TermOver(f"term {term.number} of {term.name} is over")
        found = {key: entry.revision if (entry := self._entries.get(key)) is not None else 0 for key in expect}
        conflicts = {key: revision for key, revision in found.items() if revision != expect[key]}
        if conflicts:
            raise Conflict(conflicts)
        self.revision += 1
        for key, value in puts.items():
            self._entries[key] = Entry(key, value, self.revision)
            self._retain(Change(key, value, self.revision))
        for key in deletes:
            if self._entries.pop(key, None) is not None:
                self._retain(Change(key, None, self.revision))
        self._notify()
        return self.revision

    def _retain(self, change: Change) -> None:
        changes = self._changes
        changes.append(change)
        self._history_bytes += _size(change)
        while changes[0].revision < change.revision and (len(changes) > self._history_max or self._history_bytes > HISTORY_BYTES_MAX):
            oldest = changes.popleft()
            self._history_bytes -= _size(oldest)
            self._compacted = oldest.revision

    async def watch(self, prefix: str, after: int) -> AsyncIterator[Change]:
        while True:
            if after < self._compacted:
                raise Compacted(f"changes after revision {after} are no longer kept; the oldest revision is {self._compacted + 1}")
            upto = self.revision
            for change in [one for one in self._changes if one.revision > after and one.key.startswith(prefix)]:
                yield change
            after = upto
            if self.revision == upto:
                await self._changed.wait()

    async def campaign(self, name: str, candidate: str) -> Term:
        while name in self._terms:
            await self._changed.wait()
        self._numbers += 1
        term = self._terms[name] = MemoryTerm(self, name, candidate, self._numbers)
        return term

    async def leader(self, name: str) -> tuple[str, int]:
        term = self._terms.get(name)
        return (term.candidate, term.number) if term is not None else ("", 0)

    def depose(self, term: Term) -> None:
        """End a term, on resignation or to simulate an outage in tests."""
        term.lost.set()
        if self._terms.get(term.name) is term:
            del self._terms[term.name]
            self._notify()

    def _notify(self) -> None:
        changed, self._changed = self._changed, asyncio.Event()
        changed.set()

    async def close(self) -> None:
        for term in list(self._terms.values()):
            self.depose(term)
