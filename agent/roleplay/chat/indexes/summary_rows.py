"""The index rows that hold the summaries of a conversation's start. All calls block.

A summary is derived data, like a vector: each replica has its own, and loses it in the transaction that changes or removes one of its
sources. That covers edits, deletions, erasures and the choice of another branch, wherever they were made. A few earlier summaries are
kept, so that the writer need not start from the first message again.
"""

from typing import Final

import msgspec
from msgspec import Struct

from agent.documents.crdt.document import Document
from agent.documents.crdt.entries import EntryId
from agent.documents.interface import terms
from agent.documents.interface.jobs import Replica
from agent.documents.interface.terms import Rows, Term, name_hash
from agent.documents.keys import DocumentKey
from agent.documents.stored_names import IndexName, MarkerPath
from agent.roleplay.chat.personas.context_model import Summary

KEPT_MAX: Final = 8


class StoredSummary(Struct, frozen=True):
    summary: Summary
    stamp: int
    """Of the last message that it covers."""
    sources: dict[str, int]
    """By origin, the highest sequence number among the entries of its messages."""

    @property
    def row_key(self) -> bytes:
        return self.stamp.to_bytes(8)

    def may_rest_on(self, entry_ids: list[EntryId]) -> bool:
        return any(sequence <= self.sources.get(origin, -1) for origin, sequence, _ in entry_ids)


_decode = msgspec.msgpack.Decoder(StoredSummary).decode


def _name(key: DocumentKey) -> int:
    return name_hash(IndexName.SUMMARIES, key.id)


def is_marked(document: Document) -> bool:
    """Only a marked conversation has rows, so the changes of the others need no read."""
    return bool(document.markers(MarkerPath.CHAT_SUMMARIZED))


def read(rows: Rows, key: DocumentKey) -> list[StoredSummary]:
    """The one that covers least first."""
    pages = terms.pages_with_prefix(rows, _name(key), b"", 2 * KEPT_MAX)
    return [_decode(data) for page in pages for _, _, data in page]


def add(replica: Replica, key: DocumentKey, earlier: list[StoredSummary], new: StoredSummary) -> None:
    terms.remove(replica, key, _name(key), [one.row_key for one in earlier[: 1 - KEPT_MAX]])
    terms.exchange(replica, key, [], [Term(_name(key), new.row_key, msgspec.msgpack.encode(new))])


def drop_outdated(replica: Replica, key: DocumentKey, document: Document, removed: list[EntryId]) -> None:
    if is_marked(document):
        outdated = [one for one in read(replica, key) if not document.exists or one.may_rest_on(removed)]
        terms.remove(replica, key, _name(key), [one.row_key for one in outdated])
