"""In-memory storage backend, for tests and for a single replica without durability."""

import asyncio
from collections.abc import Collection, Mapping

from agent.fleet.coordinator.store.interfaces import Conflict, Entry, Term, TermOver, check_commit


class MemoryTerm(Term):
    def __init__(self, store: MemoryStore, name: str, candidate: str, number: int) -> None:
        super().__init__(name, candidate, number)
        self._store = store

    async def resign(self) -> None:
        self._store.depose(self)


class MemoryStore:
    """`terms_after` must exceed any term that agents remember from an earlier process."""

    def __init__(self, terms_after: int = 0) -> None:
        self.revision = 0
        self._entries: dict[str, Entry] = {}
        self._terms: dict[str, MemoryTerm] = {}
        self._numbers = terms_after
        self._term_ended = asyncio.Event()
        """Set and replaced whenever a term ends."""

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
        for key in deletes:
            self._entries.pop(key, None)
        return self.revision

    async def campaign(self, name: str, candidate: str) -> Term:
        while name in self._terms:
            await self._term_ended.wait()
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
            self._term_ended.set()
            self._term_ended = asyncio.Event()

    async def close(self) -> None:
        for term in list(self._terms.values()):
            self.depose(term)
