"""Searches conversations with the words and scores of recall by text.

A stored index would add a row to every message. Instead, a search builds the same rows in memory, for the messages that are new since the
last one. They hold only hashes, and each match is read from its conversation, so nothing that was deleted or erased can be found.
"""

import asyncio
import heapq
import struct
from collections import defaultdict
from functools import partial
from typing import Final, NamedTuple

from msgspec import Raw, Struct

from agent.core.crdt.document import Document
from agent.core.crdt.entries import EntryId, Kind
from agent.core.crdt.partial import Selection
from agent.core.replication.partitions import partition_of
from agent.documents.cache import DocumentCache, DocumentKey
from agent.documents.personas import branches, ids
from agent.documents.personas import conversation_model as conversation
from agent.documents.personas.conversation_model import MESSAGES
from agent.documents.personas.memory_model import PAIR, word_hashes
from agent.documents.personas.stored_message import merge_versions
from agent.documents.replica import Replica, decode_entry
from agent.documents.scanner import Reader, Scanner
from agent.documents.service import DocumentService, Versioned

ROW_BYTES: Final = 400
"""The memory that a message's row takes besides its hashes."""
_ENTRIES: Final = "SELECT data FROM $entries WHERE {scope} AND collection = ? AND document = ?"


class Match(Struct, frozen=True, array_like=True):
    document: str
    score: float
    message: bytes

    def response(self) -> dict[str, object]:
        persona, _, name = ids.parse(self.document)
        return {"persona": persona, "conversation": name, "score": self.score, "message": Raw(self.message)}


class Words(NamedTuple):
    message: str
    stamp: int
    branch: str
    hashes: bytes


Rows = dict[EntryId, Words]


class Current(NamedTuple):
    version: dict[str, int]
    path: branches.Path


class Hit(NamedTuple):
    score: float
    stamp: int
    key: DocumentKey
    message: str


def _current(replica: Replica, key: DocumentKey) -> Current:
    return Current(replica.version(key), replica.inspect(key, branches.selected_path))


def _read_rows(reader: Reader, key: DocumentKey, known: Rows) -> Rows:
    rows: Rows = {}
    for (data,) in reader.query(_ENTRIES, *key):
        entry = decode_entry(data)
        if entry.id in known:
            rows[entry.id] = known[entry.id]
        elif entry.kind == Kind.LOG and entry.path == MESSAGES:
            content = merge_versions([entry]).content
            hashes = word_hashes(content) if isinstance(content, str) else []
            rows[entry.id] = Words(entry.key, entry.stamp, branches.branch_of(entry), struct.pack(f"<{len(hashes)}I", *hashes))
    return rows


def _read_each(reader: Reader, outdated: dict[DocumentKey, Rows]) -> dict[DocumentKey, Rows]:
    return {key: _read_rows(reader, key, known) for key, known in outdated.items()}


def _best(rows: dict[DocumentKey, Rows], current: dict[DocumentKey, Current], text: str, limit: int) -> list[Hit]:
    """Of the selected branches."""
    from agent.documents.personas import text_search

    searched: list[tuple[DocumentKey, Words]] = []
    terms = []
    for number, (key, of_conversation) in enumerate(rows.items()):
        for words in sorted(of_conversation.values(), key=lambda words: words.stamp):
            if words.branch == branches.branch_at(current[key].path, words.stamp):
                searched.append((key, words))
                terms.append((b"%d" % number + bytes(PAIR.size), words.message, words.hashes))
    wanted = list(dict.fromkeys(word_hashes(text)))[: text_search.QUERY_WORDS_MAX]
    scores = text_search.scores(text_search.counted(terms, wanted, is_shared=False), len(wanted))
    hits = {
        (key, words.message): Hit(score, words.stamp, key, words.message)
        for score, (key, words) in zip(scores, searched, strict=True)
        if score
    }
    return heapq.nlargest(limit, hits.values())


def _render(document: Document, message_id: str) -> bytes | None:
    entries = document.find_event(MESSAGES, message_id)
    return bytes(conversation.render(entries)) if entries else None


class MessageSearch:
    def __init__(self, service: DocumentService, scanner: Scanner) -> None:
        self._service = service
        self._scanner = scanner
        self._cache: DocumentCache[Versioned[Rows]] = DocumentCache(service.config.cache // 2)

    async def run(self, keys: list[DocumentKey], text: str, limit: int) -> Versioned[list[Match]]:
        """The keys must be in partitions that this agent serves."""
        read = await self._service.inspect_each(keys, _current, Selection())
        current = dict(zip(keys, read.value, strict=True))
        hits = await asyncio.to_thread(_best, await self._rows(current), current, text, limit)
        reads = (
            self._service.inspect(hit.key, partial(_render, message_id=hit.message), Selection().add(MESSAGES, keys=[hit.message]))
            for hit in hits
        )
        messages = await asyncio.gather(*reads)
        matches = [Match(hit.key.id, hit.score, found.value) for hit, found in zip(hits, messages, strict=True) if found.value]
        return Versioned(matches, read.version)

    async def _rows(self, current: dict[DocumentKey, Current]) -> dict[DocumentKey, Rows]:
        rows: dict[DocumentKey, Rows] = {}
        outdated: dict[int, dict[DocumentKey, Rows]] = defaultdict(dict)
        for key, (version, _) in current.items():
            cached = self._cache.get(key)
            if cached is not None and cached.version == version:
                rows[key] = cached.value
            else:
                outdated[partition_of(key.id)][key] = {} if cached is None else cached.value
        for partition, documents in outdated.items():
            (read,) = await self._scanner.run([partition], partial(_read_each, outdated=documents), slow=True)
            for key, found in read.items():
                size = ROW_BYTES + sum(ROW_BYTES + len(words.hashes) for words in found.values())
                self._cache.put(key, Versioned(found, current[key].version), size)
            rows |= read
        return rows
