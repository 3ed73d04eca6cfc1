"""Keeps the vectors of active users' messages in the owner's memory. The indexer adds what it stores, so a search reads no row."""

import asyncio
import time
from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Final

from agent.documents.interface.service import NotOwnerError
from agent.documents.keys import DocumentKey
from agent.documents.search.meaning import Model
from agent.roleplay.chat.indexes import vector_rows
from agent.roleplay.chat.indexes.scope_cache import Section
from agent.roleplay.chat.indexes.scopes import Scope
from agent.roleplay.chat.memories.recall import import_scoring
from agent.roleplay.chat.personas import ids
from agent.runtime.api.errors import ApiError

if TYPE_CHECKING:
    from agent.documents.search.vectors import VectorSet

STEP_BYTES: Final = 4 * 1024 * 1024


@dataclass(slots=True)
class _Entry:
    vectors: VectorSet
    added: list[bytes] = field(default_factory=list)
    """The records that `task` has yet to add."""
    task: asyncio.Task[None] | None = None
    created_at: float = field(default_factory=time.monotonic)


class VectorCache(Section[_Entry]):
    async def sets(self, scopes: Iterable[Scope], model: Model, wait_s: float) -> list[VectorSet]:
        """Those that are still loading `wait_s` after their first use are incomplete, and so are those that are too large."""
        await import_scoring()
        entries = [self._entry(scope, model) for scope in scopes]
        if busy := [entry.task for entry in entries if entry.task is not None]:
            remaining_s = max(entry.created_at for entry in entries) + wait_s - time.monotonic()
            await asyncio.wait(busy, timeout=max(remaining_s, 0.0))
        return [entry.vectors for entry in entries]

    def _entry(self, scope: Scope, model: Model) -> _Entry:
        from agent.documents.search.vectors import VectorSet

        if (entry := self.peek(scope)) is not None and entry.vectors.model.tag != model.tag:
            self._drop(scope)
        is_new = self.peek(scope) is None
        entry = self._use(scope, lambda: _Entry(VectorSet(model, [])))
        if is_new:
            self._start(scope, entry, is_new=True)
        return entry

    async def add(self, key: DocumentKey, model: Model, records: list[bytes]) -> None:
        """Call after storing them. Unless a scope is still loading, its next search finds them."""
        for scope in Scope.around(key) if ids.conversation_name(key) else ():
            entry = self.peek(scope)
            if entry is not None and entry.vectors.model.tag == model.tag:
                entry.added += records
                if entry.task is None:
                    await asyncio.wait([self._start(scope, entry, is_new=False)])

    def _start(self, scope: Scope, entry: _Entry, *, is_new: bool) -> asyncio.Task[None]:
        entry.task = self._tasks.start(self._extend(scope, entry, is_new=is_new))
        return entry.task

    async def _extend(self, scope: Scope, entry: _Entry, *, is_new: bool) -> None:
        try:
            if is_new:
                await self._load(scope, entry)
            while entry.added:
                await self._absorb(scope, entry)
        except ApiError, NotOwnerError:
            self._drop(scope)  # the next search tries again
        finally:
            entry.task = None

    async def _load(self, scope: Scope, entry: _Entry) -> None:
        names = sorted(map(vector_rows.messages_name, await self._conversations(scope)))
        read = partial(vector_rows.message_page, model=entry.vectors.model, names=names)
        after = (names[0], b"") if names else None
        while after is not None and self.peek(scope) is entry and entry.vectors.size <= self.capacity:
            ((records, after),) = await self._scanner.run([scope.partition], partial(read, after=after))
            entry.added += records
            if sum(map(len, entry.added)) > STEP_BYTES:
                await self._absorb(scope, entry)

    async def _absorb(self, scope: Scope, entry: _Entry) -> None:
        records, entry.added = entry.added, []
        entry.vectors = await asyncio.to_thread(entry.vectors.extended, records)
        self._resize(scope, entry, entry.vectors.size)
