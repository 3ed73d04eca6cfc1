"""Searches conversations through their `log_index`, with the words and scores of recall by text.

Each match is read from its conversation, so a message that was replaced during the search, or is on another branch, is left out.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Final

from msgspec import Raw, Struct

from agent.core.clocks.vector import merge
from agent.documents.crdt.document import Document
from agent.documents.crdt.entries import EntryId
from agent.documents.crdt.partial import Selection
from agent.documents.interface.jobs import DAMAGE, PREFETCH_DOCUMENTS, Need, Phase, Replica
from agent.documents.interface.scans import Scanner
from agent.documents.interface.service import DocumentService, NotOwnerError, Versioned
from agent.documents.keys import DocumentKey
from agent.documents.search.meaning import Meaning
from agent.documents.search.words import query_words
from agent.roleplay.chat.conversations import branches, recalled_branches
from agent.roleplay.chat.conversations import conversation_model as conversation
from agent.roleplay.chat.conversations.conversation_model import MESSAGES
from agent.roleplay.chat.embeddings.vector_cache import VectorCache
from agent.roleplay.chat.indexes.message_cache import MessageCache
from agent.roleplay.chat.indexes.packed_chat import Shown, UnpackedBlocks
from agent.roleplay.chat.indexes.persona_index import PersonaIndex
from agent.roleplay.chat.indexes.scopes import Scope
from agent.roleplay.chat.memories.recall import import_scoring
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.personas.model import COLLECTION
from agent.runtime.api.errors import ApiError
from agent.runtime.shielding import shielded

if TYPE_CHECKING:
    from agent.documents.text_index.log_indexer import Indexer
    from agent.documents.text_index.postings import Hit, Searched, Wanted

HITS_PER_READ_MAX: Final = 100
REBUILD_INTERVAL_S: Final = 2.0
VECTORS_WAIT_S: Final = 1.0
SIMILAR_TEXTS_MAX: Final = 512
PREFIX_WEIGHT: Final = 0.5
"""The start of a word counts this share of a whole one."""


class Match(Struct, frozen=True, array_like=True):
    document: str
    score: float
    message: bytes

    def response(self) -> dict[str, object]:
        persona, _, name = ids.parse(self.document)
        return {"persona": persona, "conversation": name, "score": self.score, "message": Raw(self.message)}


def _version_and_count(replica: Replica, key: DocumentKey) -> tuple[dict[str, int], int]:
    return replica.version(key), replica.inspect(key, lambda document: document.event_counts.get(MESSAGES, 0))


def _shown(document: Document, entry_ids: list[EntryId]) -> dict[EntryId, Shown]:
    """The messages of those entries that the selected branch still has, or one that is also in use."""
    path = branches.selected_path(document)
    shown = {}
    for entry_id in entry_ids:
        if (entry := document.entries.get(entry_id)) is not None:
            versions = document.find_event(MESSAGES, entry.key)
            if versions and branches.is_on(path, versions):
                shown[entry_id] = Shown(versions, on_other_branch=False)
            elif versions and recalled_branches.includes(document, versions):
                shown[entry_id] = Shown(versions, on_other_branch=True)
    return shown


def _store(replica: Replica, indexers: list[Indexer]) -> None:
    replica.begin()
    for indexer in indexers:
        indexer.store(replica)


class MessageSearch:
    def __init__(self, service: DocumentService, scanner: Scanner, vectors: VectorCache, chats: MessageCache) -> None:
        self._chats = chats
        self._vectors = vectors
        self._service = service
        self._scanner = scanner
        self._indexing: dict[DocumentKey, asyncio.Task[None]] = {}

    async def run(self, keys: list[DocumentKey], user: str, text: str, meaning: Meaning | None, limit: int) -> Versioned[list[Match]]:
        """The keys must be in partitions that this agent serves. The last word may be unfinished."""
        words = query_words(text)
        if not words:
            return Versioned([], {})
        stems = [term for word in words for term in word.stems]
        prefixes = words[-1].prefixes[-1:]
        searched, version, _ = await self.segments(keys, stems, list(prefixes))
        if not searched:
            return Versioned([], version)
        scopes = {Scope.for_user(key, user) for key in keys}
        vector_sets = await self._vectors.sets(scopes, meaning.model, VECTORS_WAIT_S) if meaning is not None else []
        from agent.documents.search import relevance, vectors
        from agent.roleplay.chat.search.corpus import Corpus

        def rank() -> Iterator[Hit]:
            corpus = Corpus().updated([], searched)
            scorer = corpus.scorer(corpus.occurrences([*stems, *prefixes]))
            spellings = [word.stems for word in words]
            scores = (1 - PREFIX_WEIGHT) * scorer.for_search(spellings)
            scores += PREFIX_WEIGHT * scorer.for_search([*spellings[:-1], spellings[-1] + prefixes])
            if meaning is not None:
                nearest = vectors.nearest(vector_sets, vectors.queries_of(meaning)[0], SIMILAR_TEXTS_MAX, [])
                scores = relevance.with_meaning(scores, corpus.similarities(nearest))
            return (corpus.hit(number, scores[number]) for number in relevance.best_first(scores))

        return Versioned(await self._best_matches(await asyncio.to_thread(rank), limit), version)

    async def rebuild(self, is_overloaded: Callable[[], bool] = lambda: False) -> None:
        """Build the indexes that a migration has dropped, one at a time. Runs forever. One that it misses is built by its next search."""
        while True:
            await asyncio.sleep(REBUILD_INTERVAL_S)
            index = self._service.index_of(COLLECTION) if self._service.has_joined else None
            while isinstance(index, PersonaIndex) and index.awaiting_rebuild and not is_overloaded():
                with suppress(ApiError, NotOwnerError):
                    await self.segments([index.awaiting_rebuild.popleft()], [], [])

    async def segments(
        self, keys: list[DocumentKey], terms: list[int] | None, prefixes: list[int], loaded: frozenset[int] = frozenset()
    ) -> Versioned[list[Searched]]:
        """The current segments that have messages, with the pages that are `Wanted`."""
        await import_scoring()
        from agent.documents.text_index.postings import Wanted

        wanted = Wanted(terms, prefixes, loaded)
        by_partition = defaultdict(list)
        for key in keys:
            by_partition[key.partition].append(key)
        parts = [await self._current_segments(partition, some, wanted) for partition, some in by_partition.items()]
        searched = [one for part in parts for one in part.value if one.segment.messages]
        return Versioned(searched, merge(*(part.version for part in parts)))

    async def _current_segments(self, partition: int, keys: list[DocumentKey], wanted: Wanted) -> Versioned[list[Searched]]:
        """Indexing goes on if the search times out, and the next search of these conversations waits for it."""
        from agent.documents.text_index import log_indexer
        from agent.roleplay.chat.search.corpus import read_message

        while earlier := {self._indexing[key] for key in keys if key in self._indexing}:
            await asyncio.wait(earlier)
        (loaded,) = await self._scanner.run([partition], partial(log_indexer.load, keys=keys, wanted=wanted))
        read = await self._service.inspect_each(list(loaded.outdated), _version_and_count, Selection(), if_damaged=lambda _: ({}, 0))
        indexers = [
            log_indexer.Indexer(log_indexer.Log(key, version, count, read_message), manifest, loaded.pages, wanted)
            for (key, manifest), (version, count) in zip(loaded.outdated.items(), read.value, strict=True)
            if count
        ]
        if indexers:
            task = asyncio.create_task(self._catch_up(partition, indexers))
            self._indexing |= dict.fromkeys(loaded.outdated, task)
            task.add_done_callback(partial(self._on_indexed, list(loaded.outdated)))
            await shielded(task)
        searched = loaded.current + [one for indexer in indexers for one in indexer.searched()]
        return Versioned(searched, merge(loaded.version, read.version))

    def _on_indexed(self, keys: list[DocumentKey], task: asyncio.Task[None]) -> None:
        for key in keys:
            if self._indexing.get(key) is task:
                del self._indexing[key]
        if not task.cancelled():
            task.exception()  # the next search meets the same failure, and reports it

    async def _catch_up(self, partition: int, indexers: list[Indexer]) -> None:
        from agent.documents.text_index import log_indexer

        while indexers := [indexer for indexer in indexers if not indexer.is_current]:
            (advanced,) = await self._scanner.run([partition], partial(log_indexer.step, indexers=indexers), slow=True)
            try:
                await self._service.on_replica(partition, partial(_store, indexers=advanced), Phase.WRITE)
                for indexer in advanced:
                    while indexer.remaining_pages:
                        await self._service.on_replica(partition, indexer.store_more, Phase.WRITE)
                is_committed = True
            except ApiError:
                is_committed = False
            for indexer in advanced:
                indexer.end_step(is_committed=is_committed)
                if indexer.damage is not None:
                    self._service.stats.record_damage(indexer.key.label, indexer.damage)

    async def _best_matches(self, hits: Iterator[Hit], limit: int) -> list[Match]:
        matches: dict[tuple[str, bytes], Match] = {}  # concurrent versions of a message are separate hits
        count = limit
        while len(matches) < limit and (batch := list(islice(hits, count))):
            for hit, shown in await self.read_shown(batch):
                match = Match(hit.key.id, hit.score, bytes(conversation.render(shown.versions)))
                matches.setdefault((match.document, match.message), match)
            count = min(2 * count, HITS_PER_READ_MAX)
        return list(matches.values())[:limit]

    async def read_shown(self, hits: list[Hit], unpacked: UnpackedBlocks | None = None) -> list[tuple[Hit, Shown]]:
        """The hits that their conversations still show, with the versions of their messages."""
        unpacked = {} if unpacked is None else unpacked
        entry_ids = defaultdict(list)
        for hit in hits:
            entry_ids[hit.key].append(hit.entry)
        shown = {}
        for key, wanted in entry_ids.items():
            if chat := self._chats.get(key):
                shown[key] = chat.shown(wanted, unpacked)
        keys = [key for key in entry_ids if key not in shown]
        for start in range(0, len(keys), PREFETCH_DOCUMENTS):
            shown |= await self._read_entries({key: entry_ids[key] for key in keys[start : start + PREFETCH_DOCUMENTS]})
        return [(hit, message) for hit in hits if (message := shown[hit.key].get(hit.entry))]

    async def _read_entries(self, entry_ids: dict[DocumentKey, list[EntryId]]) -> dict[DocumentKey, dict[EntryId, Shown]]:
        """One job, so that the conversations load in one batch."""
        needs = []
        for key, wanted in entry_ids.items():
            selection = Selection()
            selection.ids.update(wanted)
            needs.append(Need(key, selection))

        def read(first: Replica) -> dict[DocumentKey, dict[EntryId, Shown]]:
            shown = {}
            for key, wanted in entry_ids.items():
                try:
                    shown[key] = first.store.replica(key.partition).inspect(key, partial(_shown, entry_ids=wanted))
                except DAMAGE as error:
                    first.store.stats.record_damage(key.label, error)
                    shown[key] = {}
            return shown

        return await self._service.on_replica(needs[0].key.partition, read, need=needs)
