"""Keeps each active user's `Corpus` in the owner's memory, so that a turn reads only the conversations that have changed."""

import asyncio
import time
from collections.abc import Coroutine, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Final

from agent.chat.memories.recall import import_scoring
from agent.chat.personas import ids
from agent.chat.search.message_search import MessageSearch
from agent.chat.search.scopes import ActiveScopes, Scope
from agent.documents.interface.scans import Scanner
from agent.documents.interface.service import Changed, DocumentService, NotOwnerError, State
from agent.documents.keys import DocumentKey

if TYPE_CHECKING:
    from agent.chat.search.corpus import Corpus
    from agent.chat.search.postings import Searched

LOADING_WAIT_S: Final = 0.2
"""If a corpus takes longer to load, searches meanwhile read the pages of their own terms."""
STEP_WORDS: Final = 100_000
"""Loading in steps bounds its memory, and lets other users' reads in between."""
REPLACED_ROWS_MIN: Final = 8192
"""A corpus is loaded again when its replaced rows exceed this and its messages."""


@dataclass(slots=True)
class _Entry:
    loading: asyncio.Task[None]
    corpus: "Corpus | None" = None
    """None until it is loaded, and if it is too large."""
    changed: set[DocumentKey] = field(default_factory=set)
    updating: asyncio.Lock = field(default_factory=asyncio.Lock)
    created_at: float = field(default_factory=time.monotonic)


def _steps(searched: "list[Searched]") -> "Iterator[list[Searched]]":
    step = []
    words = 0
    for one in searched:
        step.append(one)
        words += one.segment.words
        if words >= STEP_WORDS:
            yield step
            step = []
            words = 0
    if step:
        yield step


class WordCache:
    def __init__(self, service: DocumentService, scanner: Scanner, search: MessageSearch, capacity: int) -> None:
        self._service = service
        self._scanner = scanner
        self._search = search
        self.entries: ActiveScopes[_Entry] = ActiveScopes(capacity)
        self.tasks: set[asyncio.Task[None]] = set()
        service.change_listeners.append(self._on_commit)

    def _on_commit(self, changed: Changed | None, before: State) -> None:
        if changed is None:
            self.entries.clear()
        for key in filter(ids.conversation_name, changed or ()):
            if (entry := self.entries.peek(Scope.around(key)[-1])) is not None:
                entry.changed.add(key)

    async def corpus(self, scope: Scope, terms: list[int]) -> "Corpus":
        """It has every change that was committed before the call, and finds at least these terms."""
        await import_scoring()
        service = self._service
        if not service.serves(scope.partition):
            raise NotOwnerError
        if service.database.shared and not service.state.has_partitions:
            await service.refresh()  # other agents write the same documents
        has_lease = time.monotonic() < service.state.lease_until
        corpus = await self._cached(scope) if has_lease else None
        if corpus is not None:
            return corpus
        from agent.chat.search.corpus import Corpus

        return await self._updated(Corpus(), await self._conversations(scope), terms)

    async def index_changes(self, scope: Scope, conversation: str) -> None:
        """Index a conversation's new messages now instead of in the next search. `conversation` lacks its `USER/`."""
        entry = self.entries.peek(scope)
        if entry is not None and entry.corpus is not None:
            await self.corpus(scope, [])
        else:
            keys = await self._conversations(scope._replace(name=scope.name + conversation))
            await self._search.segments(keys, [], [])

    async def _cached(self, scope: Scope) -> "Corpus | None":
        """Loading and updating go on if the search is given up."""
        entry = self.entries.use(scope, partial(self._new_entry, scope))
        if entry.corpus is None:
            remaining_s = entry.created_at + LOADING_WAIT_S - time.monotonic()
            await asyncio.wait([entry.loading], timeout=max(remaining_s, 0.0))
        if entry.corpus is not None and (entry.changed or entry.updating.locked()):
            await asyncio.shield(self._spawn(self._update(scope, entry)))
        return entry.corpus if self.entries.peek(scope) is entry else None

    def _spawn(self, work: Coroutine[object, object, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(work)
        self.tasks.add(task)
        task.add_done_callback(self.tasks.discard)
        return task

    def _new_entry(self, scope: Scope) -> _Entry:
        return _Entry(self._spawn(self._load(scope)))

    @contextmanager
    def _dropping_on_failure(self, scope: Scope) -> Iterator[None]:
        """The search then reads the stored index itself, and reports what fails."""
        try:
            yield
        except Exception:
            self.entries.drop(scope)

    async def _load(self, scope: Scope) -> None:
        from agent.chat.search.corpus import Corpus, estimated_size

        entry = self.entries.peek(scope)
        if entry is None or entry.loading is not asyncio.current_task():
            return
        with self._dropping_on_failure(scope):
            searched = (await self._search.segments(await self._conversations(scope), [], [])).value
            if estimated_size(searched) > self.entries.capacity:
                return
            corpus = Corpus()
            for step in _steps(searched):
                if self.entries.peek(scope) is not entry:
                    return
                corpus = await self._extended(corpus, scope, step, entry.changed)
            entry.corpus = corpus
            self.entries.resize(scope, entry, corpus.size)

    async def _extended(self, corpus: "Corpus", scope: Scope, searched: "list[Searched]", changed: set[DocumentKey]) -> "Corpus":
        """With all postings of these segments. The conversation of one that is not stored counts as changed."""
        from agent.chat.search import postings

        read = partial(postings.read, segments=[one.segment for one in searched], wanted=postings.Wanted(None, []))
        (pages,) = await self._scanner.run([scope.partition], read)
        changed.update(one.key for one in searched if one.segment.name not in pages)
        found = [one._replace(pages=pages[one.segment.name]) for one in searched if one.segment.name in pages]
        return await asyncio.to_thread(corpus.updated, [], found)

    async def _update(self, scope: Scope, entry: _Entry) -> None:
        async with entry.updating:
            if not entry.changed or entry.corpus is None:
                return
            keys = sorted(entry.changed)
            entry.changed.clear()
            with self._dropping_on_failure(scope):
                corpus = entry.corpus = await self._updated(entry.corpus, keys, None)
                self.entries.resize(scope, entry, corpus.size)
                is_wasteful = corpus.replaced_rows > max(len(corpus.messages), REPLACED_ROWS_MIN)
                if is_wasteful or corpus.size > self.entries.capacity:
                    self.entries.drop(scope)

    async def _conversations(self, scope: Scope) -> list[DocumentKey]:
        (keys,) = await self._scanner.run([scope.partition], scope.conversations)
        return keys

    async def _updated(self, corpus: "Corpus", keys: list[DocumentKey], terms: list[int] | None) -> "Corpus":
        searched = await self._search.segments(keys, terms, [], corpus.segments_of(keys))
        return await asyncio.to_thread(corpus.updated, keys, searched.value)
