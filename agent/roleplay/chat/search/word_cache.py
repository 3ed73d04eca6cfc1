"""Keeps each active user's `Corpus` in the owner's memory.

Appended messages join it straight from their commits, and reach the stored index once a conversation has gathered some. After any other
change, that conversation's stored index is brought up to date and read.
"""

import asyncio
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import groupby
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from agent.documents.crdt.entries import Entry
from agent.documents.interface.service import Edit, NotOwnerError
from agent.documents.keys import DocumentKey
from agent.roleplay.chat.admission import Admission
from agent.roleplay.chat.conversations.conversation_model import LEASE_FIELD, MESSAGES
from agent.roleplay.chat.indexes.scope_cache import ScopeCache, Section
from agent.roleplay.chat.indexes.scopes import Scope
from agent.roleplay.chat.memories.recall import import_scoring
from agent.roleplay.chat.search.message_search import MessageSearch
from agent.runtime.api.errors import ApiError
from agent.runtime.shielding import shielded

if TYPE_CHECKING:
    from agent.documents.text_index.postings import Searched
    from agent.roleplay.chat.search.corpus import Corpus

LOADING_WAIT_S: Final = 0.2
"""If a corpus takes longer to load, searches meanwhile read the pages of their own terms."""
STEP_WORDS: Final = 100_000
"""Loading in steps bounds its memory, and lets other users' reads in between."""
UNSTORED_MESSAGES_MAX: Final = 32
"""The stored index of a conversation lags by at most this many. Whichever search reads it next catches up."""
OVERLOADED_UNSTORED_MAX: Final = 256
APPENDED_BYTES_MAX: Final = 16 * 1024
"""Of one user's messages that wait in memory for the next update."""
REPLACED_ROWS_MIN: Final = 8192
"""A corpus is loaded again when its replaced rows exceed this and its messages."""


@dataclass(slots=True)
class _Entry:
    loading: asyncio.Task[None]
    corpus: Corpus | None = None
    """None until it is loaded, and if it is too large."""
    changed: set[DocumentKey] = field(default_factory=set)
    appended: dict[DocumentKey, dict[str, Entry]] = field(default_factory=dict)
    """The messages that the corpus lacks, by their IDs, of the conversations that have not `changed` otherwise."""
    unstored: Counter[DocumentKey] = field(default_factory=Counter)
    """How many messages the stored indexes lack."""
    updating: asyncio.Lock = field(default_factory=asyncio.Lock)
    created_at: float = field(default_factory=time.monotonic)

    @property
    def is_outdated(self) -> bool:
        return bool(self.changed or self.appended)

    def on_change(self, key: DocumentKey, edits: list[Edit] | None, unstored_max: int) -> None:
        is_reading_storage = self.corpus is None or self.updating.locked()  # that read may or may not see the change
        must_read = edits is None or is_reading_storage or key in self.changed or not all(self._append(key, edit) for edit in edits)
        if must_read or self.unstored[key] > unstored_max:
            self.changed.add(key)
            self.appended.pop(key, None)

    def _append(self, key: DocumentKey, edit: Edit) -> bool:
        """Returns False if the stored index must follow, as when the edit has touched a message that the corpus has."""
        appended = self.appended.setdefault(key, {})
        rewritten = sum(entry.key in appended for entry in edit.added)
        if edit.removed_events or edit.replaced != rewritten or any(entry.path != MESSAGES for entry in edit.added):
            return False
        appended.update((entry.key, entry) for entry in edit.added)
        self.unstored[key] += len(edit.added) - rewritten
        size = sum(len(entry.value) for messages in self.appended.values() for entry in messages.values())
        return size <= APPENDED_BYTES_MAX


def _ends_reply(edit: Edit) -> bool:
    return edit.replaced > 0 and not any(LEASE_FIELD in entry.value for entry in edit.added)


def _with_appended(corpus: Corpus, appended: dict[DocumentKey, dict[str, Entry]]) -> Corpus:
    from agent.documents.text_index import postings
    from agent.roleplay.chat.search.corpus import read_message

    searched = []
    for key, messages in appended.items():
        in_order = sorted(messages.values(), key=lambda entry: entry.id)
        for _, entries in groupby(in_order, lambda entry: entry.id[0]):
            built = postings.build_in_memory(key, list(entries), read_message)
            searched.append(built._replace(segment=replace(built.segment, name=postings.UNSTORED)))
    return corpus.updated([], searched)


def _steps(searched: list[Searched]) -> Iterator[list[Searched]]:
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


class WordCache(Section[_Entry]):
    def __init__(self, cache: ScopeCache, search: MessageSearch, capacity: int, admission: Admission) -> None:
        super().__init__(cache, capacity)
        self._search = search
        self._admission = admission

    def on_change(self, scope: Scope, value: _Entry, key: DocumentKey, edits: list[Edit] | None) -> None:
        """A reply is indexed when it ends, so that the next one's first token does not wait for that."""
        if self._admission.is_overloaded():
            value.on_change(key, edits, OVERLOADED_UNSTORED_MAX)
            return
        value.on_change(key, edits, UNSTORED_MESSAGES_MAX)
        if edits and _ends_reply(edits[-1]) and not value.updating.locked():
            self._tasks.start(self._index_reply(scope, value, key))

    async def _index_reply(self, scope: Scope, entry: _Entry, key: DocumentKey) -> None:
        await self._admission.wait_for_pause()
        if entry.corpus is not None:
            await self._update(scope, entry)
            return
        with suppress(ApiError, NotOwnerError):  # the next search tries again
            await self._search.segments([key], [], [])

    async def corpus(self, scope: Scope, terms: list[int]) -> Corpus:
        """It has every change that was committed before the call, and finds at least these terms."""
        await import_scoring()
        service = self._service
        if not service.serves(scope.partition):
            raise NotOwnerError
        has_lease = time.monotonic() < service.state.lease_until
        corpus = await self._cached(scope) if has_lease else None
        if corpus is not None:
            return corpus
        from agent.roleplay.chat.search.corpus import Corpus

        return await self._updated(Corpus(), await self._conversations(scope), terms)

    def has_all_terms(self, scope: Scope, corpus: Corpus) -> bool:
        """Whether a result of `corpus` also finds the terms that were not asked for."""
        entry = self.peek(scope)
        return entry is not None and entry.corpus is corpus

    async def index_changes(self, scope: Scope, conversation: str) -> None:
        """Index a conversation's new messages now instead of in the next search. `conversation` lacks its `USER/`."""
        entry = self.peek(scope)
        if entry is not None and entry.corpus is not None:
            await self.corpus(scope, [])
        else:
            keys = await self._conversations(scope._replace(name=scope.name + conversation))
            await self._search.segments(keys, [], [])

    async def _cached(self, scope: Scope) -> Corpus | None:
        """Loading and updating go on if the search is given up."""
        entry = self._use(scope, partial(self._new_entry, scope))
        if entry.corpus is None:
            remaining_s = entry.created_at + LOADING_WAIT_S - time.monotonic()
            await asyncio.wait([entry.loading], timeout=max(remaining_s, 0.0))
        if entry.corpus is not None and (entry.is_outdated or entry.updating.locked()):
            await shielded(self._tasks.start(self._update(scope, entry)))
        return entry.corpus if self.peek(scope) is entry else None

    def _new_entry(self, scope: Scope) -> _Entry:
        return _Entry(self._tasks.start(self._load(scope)))

    @contextmanager
    def _dropping_on_failure(self, scope: Scope) -> Iterator[None]:
        """The search then reads the stored index itself, and reports what fails."""
        try:
            yield
        except Exception:
            self._drop(scope)

    async def _load(self, scope: Scope) -> None:
        from agent.documents.text_index.merged import estimated_size
        from agent.roleplay.chat.search.corpus import Corpus

        entry = self.peek(scope)
        if entry is None or entry.loading is not asyncio.current_task():
            return
        with self._dropping_on_failure(scope):
            searched = (await self._search.segments(await self._conversations(scope), [], [])).value
            if estimated_size(searched) > self.capacity:
                return
            corpus = Corpus()
            for step in _steps(searched):
                if self.peek(scope) is not entry:
                    return
                corpus = await self._extended(corpus, scope, step, entry.changed)
            entry.corpus = corpus
            self._resize(scope, entry, corpus.size)

    async def _extended(self, corpus: Corpus, scope: Scope, searched: list[Searched], changed: set[DocumentKey]) -> Corpus:
        """With all postings of these segments. The conversation of one that is not stored counts as changed."""
        from agent.documents.text_index import postings

        read = partial(postings.read, segments=[one.segment for one in searched], wanted=postings.Wanted(None, []))
        (pages,) = await self._scanner.run([scope.partition], read)
        changed.update(one.key for one in searched if one.segment.name not in pages)
        found = [one._replace(pages=pages[one.segment.name]) for one in searched if one.segment.name in pages]
        return await asyncio.to_thread(corpus.updated, [], found)

    async def _update(self, scope: Scope, entry: _Entry) -> None:
        async with entry.updating:
            if not entry.is_outdated or entry.corpus is None:
                return
            keys = sorted(entry.changed)
            entry.changed.clear()
            appended, entry.appended = entry.appended, {}
            for key in keys:
                del entry.unstored[key]
            with self._dropping_on_failure(scope):
                corpus = await self._updated(entry.corpus, keys, None) if keys else entry.corpus
                if appended:
                    corpus = await corpus.compute(_with_appended, corpus, appended)
                entry.corpus = corpus
                self._resize(scope, entry, corpus.size)
                is_wasteful = corpus.replaced_rows > max(len(corpus.messages), REPLACED_ROWS_MIN)
                if is_wasteful or corpus.size > self.capacity:
                    self._drop(scope)

    async def _updated(self, corpus: Corpus, keys: list[DocumentKey], terms: list[int] | None) -> Corpus:
        searched = await self._search.segments(keys, terms, [], corpus.segments_of(keys))
        return await asyncio.to_thread(corpus.updated, keys, searched.value)
