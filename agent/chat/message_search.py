"""Searches conversations through their `message_index`, with the words and scores of recall by text.

Each match is read from its conversation, so a message that was replaced during the search, or is on another branch, is left out.
"""

import asyncio
from collections import defaultdict
from collections.abc import Iterator
from functools import partial
from importlib import import_module
from itertools import islice
from typing import TYPE_CHECKING, Final

from msgspec import Raw, Struct

from agent.chat import branches, ids
from agent.chat import conversation_model as conversation
from agent.chat.conversation_model import MESSAGES
from agent.chat.memory_model import query_hashes
from agent.core.crdt.document import Document
from agent.core.crdt.entries import EntryId
from agent.core.crdt.partial import Selection
from agent.core.replication.partitions import partition_of
from agent.documents.cache import DocumentKey
from agent.documents.engine.jobs import Phase
from agent.documents.replica import Replica
from agent.documents.scanner import Scanner
from agent.documents.service import DocumentService, Versioned
from agent.runtime.api.errors import ApiError

if TYPE_CHECKING:
    from agent.chat.message_indexer import Conversation, Indexer
    from agent.chat.postings import Hit

HITS_PER_READ_MAX: Final = 256


class Match(Struct, frozen=True, array_like=True):
    document: str
    score: float
    message: bytes

    def response(self) -> dict[str, object]:
        persona, _, name = ids.parse(self.document)
        return {"persona": persona, "conversation": name, "score": self.score, "message": Raw(self.message)}


def _version_and_count(replica: Replica, key: DocumentKey) -> tuple[dict[str, int], int]:
    return replica.version(key), replica.inspect(key, lambda document: document.event_counts.get(MESSAGES, 0))


def _render_shown(document: Document, entry_ids: list[EntryId]) -> dict[EntryId, bytes]:
    """The messages of those entries that the selected branch still has."""
    path = branches.selected_path(document)
    shown = {}
    for entry_id in entry_ids:
        if (entry := document.entries.get(entry_id)) is not None:
            versions = document.find_event(MESSAGES, entry.key)
            if versions and branches.is_on(path, versions):
                shown[entry_id] = bytes(conversation.render(versions))
    return shown


def _store(replica: Replica, indexers: "list[Indexer]") -> None:
    replica.begin()
    for indexer in indexers:
        indexer.store(replica)


class MessageSearch:
    def __init__(self, service: DocumentService, scanner: Scanner) -> None:
        self._service = service
        self._scanner = scanner
        self._indexing: dict[DocumentKey, asyncio.Task[None]] = {}
        """By the first of the conversations that a search found in one partition."""

    async def run(self, keys: list[DocumentKey], text: str, limit: int) -> Versioned[list[Match]]:
        """The keys must be in partitions that this agent serves."""
        words = query_hashes(text)
        if not keys or not words:
            return Versioned([], {})
        await asyncio.to_thread(import_module, "agent.chat.text_search")  # NumPy must not load on the event loop
        from agent.chat import message_indexer, postings

        read = await self._service.inspect_each(keys, _version_and_count, Selection())
        by_partition = defaultdict(list)
        for key, (version, count) in zip(keys, read.value, strict=True):
            if count:
                by_partition[partition_of(key.id)].append(message_indexer.Conversation(key, version, count))
        searched = []
        for partition, conversations in by_partition.items():
            indexers = await self._current_indexes(partition, conversations, words)
            searched += [segment for indexer in indexers for segment in indexer.searched()]
        hits = await asyncio.to_thread(postings.rank, searched, words)
        return Versioned(await self._best_matches(hits, limit), read.version)

    async def _current_indexes(self, partition: int, conversations: "list[Conversation]", words: list[int]) -> "list[Indexer]":
        """Indexing goes on if the search times out, and the next search of these conversations waits for it."""
        from agent.chat import message_indexer

        first = conversations[0].key
        while (earlier := self._indexing.get(first)) is not None:
            await asyncio.wait([earlier])
        (indexers,) = await self._scanner.run([partition], partial(message_indexer.load, conversations=conversations, words=words))
        if not all(indexer.is_current for indexer in indexers):
            task = self._indexing[first] = asyncio.create_task(self._catch_up(partition, indexers))
            task.add_done_callback(partial(self._on_indexed, first))
            await asyncio.shield(task)
        return indexers

    def _on_indexed(self, first: DocumentKey, task: asyncio.Task[None]) -> None:
        if self._indexing.get(first) is task:
            del self._indexing[first]
        if not task.cancelled():
            task.exception()  # the next search meets the same failure, and reports it

    async def _catch_up(self, partition: int, indexers: "list[Indexer]") -> None:
        from agent.chat import message_indexer

        while indexers := [indexer for indexer in indexers if not indexer.is_current]:
            (advanced,) = await self._scanner.run([partition], partial(message_indexer.step, indexers=indexers), slow=True)
            try:
                await self._service.on_replica(partition, partial(_store, indexers=advanced), Phase.WRITE)
                is_committed = True
            except ApiError:
                is_committed = False
            for indexer in advanced:
                indexer.end_step(is_committed=is_committed)

    async def _best_matches(self, hits: "Iterator[Hit]", limit: int) -> list[Match]:
        matches: dict[tuple[str, bytes], Match] = {}  # concurrent versions of a message are separate hits
        count = limit
        while len(matches) < limit and (batch := list(islice(hits, count))):
            for match in await self._read(batch):
                matches.setdefault((match.document, match.message), match)
            count = min(2 * count, HITS_PER_READ_MAX)
        return list(matches.values())[:limit]

    async def _read(self, hits: "list[Hit]") -> list[Match]:
        entry_ids = defaultdict(list)
        for hit in hits:
            entry_ids[hit.key].append(hit.entry)
        rendered = await asyncio.gather(*(self._read_shown(key, wanted) for key, wanted in entry_ids.items()))
        shown = dict(zip(entry_ids, rendered, strict=True))
        matches = []
        for hit in hits:
            messages = shown[hit.key]
            if hit.entry in messages:
                matches.append(Match(hit.key.id, hit.score, messages[hit.entry]))
        return matches

    async def _read_shown(self, key: DocumentKey, entry_ids: list[EntryId]) -> dict[EntryId, bytes]:
        selection = Selection()
        selection.ids.update(entry_ids)
        return (await self._service.inspect(key, partial(_render_shown, entry_ids=entry_ids), selection)).value
