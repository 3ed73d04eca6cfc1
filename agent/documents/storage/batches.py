"""The partitions' rows, as one statement reads or writes them for many documents."""

from collections.abc import Iterable
from enum import IntEnum
from functools import lru_cache
from hashlib import blake2b
from typing import Any, Final, NamedTuple

from msgspec import Struct
from msgspec.msgpack import encode

from agent.documents.crdt.document import Document
from agent.documents.crdt.entries import Entry, EntryId, Kind
from agent.documents.crdt.partial import Selection, summarize
from agent.documents.keys import DocumentKey

PREFETCH_BYTES_MAX: Final = 256 * 1024
"""A batch leaves out larger documents, unless it needs only some of their events. They load one at a time, which bounds memory."""
_LOG: Final = Kind.LOG
DocumentLookup = tuple[int, str, str, int, list[tuple[int, int, int]], list[int], list[EntryId]]
"""Partition, collection, ID, and 0 to load it whole. Otherwise: the hash of its entries outside logs, each log's hash with the number of
oldest and newest events, event hashes, and entry IDs."""


class Found(IntEnum):
    POSITION = 0
    VERSION = 1
    SUMMARY = 2
    """Absent if the document was left out for its size."""
    ENTRY = 3
    """May repeat."""
    CHANGE = 4


class Term(NamedTuple):
    """One row of a secondary index."""

    name: int
    """The index, from `name_hash`."""
    key: bytes
    data: bytes | None = None


def name_hash(*parts: object) -> int:
    """Names a log, an event or a secondary index in a small column, which no other query can mistake for its own. Never 0."""
    return int.from_bytes(blake2b(encode(parts), digest_size=8).digest(), signed=True) | 1


repeated_name_hash: Final = lru_cache(maxsize=256)(name_hash)
"""For the names that every write to a document needs again."""


class Lookup(Struct):
    positions: list[int] = []
    """The known position number of each partition. Only those that differ are returned."""
    documents: list[DocumentLookup] = []
    requests: list[tuple[str, str]] = []
    """Document IDs and idempotency keys."""

    def add_document(self, part: int, key: DocumentKey, selection: Selection | None) -> None:
        if selection is None:
            self.documents.append((part, key.collection, key.id, 0, [], [], []))
            return
        logs = [(repeated_name_hash(key, path), events.oldest, selection.newest_rows(path)) for path, events in selection.logs.items()]
        keys = [name_hash(key, path, event) for path, events in selection.logs.items() for event in events.keys]
        self.documents.append((part, *key, repeated_name_hash(key), logs, keys, list(selection.ids)))


class Rows:
    """Pending writes. Each row has the columns of its table."""

    def __init__(self) -> None:
        self.positions: list[tuple[int, int, int, bytes]] = []
        """Partition, the number to replace, and the new number and data."""
        self.removed: list[tuple[Any, ...]] = []
        self.entries: dict[tuple[Any, ...], tuple[Any, ...]] = {}
        self.documents: dict[tuple[int, str, str], tuple[Any, ...]] = {}
        self.changes: list[tuple[Any, ...]] = []
        self.terms: dict[tuple[int, str, str], list[Term]] = {}
        """Each list replaces the stored terms of its document."""
        self.size = 0

    def __bool__(self) -> bool:
        return bool(self.positions or self.removed or self.entries or self.documents or self.changes or self.terms)

    def add_entries(self, part: int, key: DocumentKey, entries: Iterable[Entry]) -> None:
        collection, name = key
        outside_logs = repeated_name_hash(key)
        for entry in entries:
            log: object = outside_logs
            event: object = None
            if entry.kind == _LOG:
                log = repeated_name_hash(key, entry.path)
                event = name_hash(key, entry.path, entry.key)
            origin, sequence, item = entry.id
            data = encode(entry)
            row = part, collection, name, origin, sequence, item, log, event, entry.stamp, entry.subject or None, data
            self.entries[part, collection, name, origin, sequence, item] = row
            self.size += len(data)

    def remove_entries(self, part: int, key: DocumentKey, ids: Iterable[EntryId]) -> None:
        collection, name = key
        for origin, sequence, item in ids:
            row_key = part, collection, name, origin, sequence, item
            if self.entries.pop(row_key, None) is None:
                self.removed.append(row_key)

    def set_terms(self, part: int, key: DocumentKey, terms: list[Term]) -> None:
        self.terms[part, *key] = terms
        for term in terms:
            self.size += len(key.id) + len(term.key) + len(term.data or b"")

    def term_rows(self) -> list[tuple[Any, ...]]:
        return [(*document, *term) for document, terms in self.terms.items() for term in terms]

    def set_document(
        self, part: int, key: DocumentKey, document: Document, revision: int, stored: float, conflicts: int, version: bytes
    ) -> None:
        events = sum(document.event_counts.values())
        summary = encode(summarize(document))
        self.documents[part, *key] = part, *key, revision, stored, conflicts, document.size, events, version, summary
