"""The stored index of a conversation's words, in the index table that recall uses. All calls block.

A message write does not maintain it: a search first indexes the entries that are new. The index is a list of immutable *segments*. Each
covers a range of one origin's entries, and holds their `postings`. An origin's entries arrive in order, so a range can only lose entries,
and a segment is valid while its range has as many as when it was built. Whatever lies between the segments has yet to be indexed.

A deletion or an erasure removes the affected segments in its own transaction. Those that an edit outdates stay until the next search or
deletion.
"""

from collections.abc import Iterable
from typing import Final, Protocol

import msgspec
from msgspec import Struct

from agent.core import words
from agent.core.crdt.document import Document
from agent.core.crdt.entries import Change, EntryId, Kind
from agent.core.stored_names import IndexName
from agent.documents.cache import DocumentKey
from agent.documents.storage.batches import Term, name_hash
from agent.documents.storage.database import Row

NAMES_PER_STATEMENT: Final = 256
_COUNT: Final = (
    "SELECT count(*) FROM $entries WHERE {scope} AND collection = ? AND document = ? AND origin = ? AND sequence BETWEEN ? AND ? "
    "AND (sequence > ? OR item >= ?) AND (sequence < ? OR item <= ?)"
)


class Rows(Protocol):
    """A replica, or a scanner's reader."""

    def query(self, statement: str, *parameters: object) -> list[Row]: ...


class WritableRows(Rows, Protocol):
    """A replica, in a write batch."""

    @property
    def partition(self) -> int | None: ...
    def execute(self, statement: str, *parameters: object) -> None: ...
    def set_terms(self, key: DocumentKey, terms: list[Term]) -> None: ...


class Segment(Struct, frozen=True, array_like=True):
    name: int
    """That of its index rows."""
    first: EntryId
    last: EntryId
    entries: int
    messages: int
    words: int
    pages: int
    is_full: bool

    @property
    def origin(self) -> str:
        return self.first[0]


class Manifest(Struct, frozen=True, array_like=True):
    segments: list[Segment] = []
    """In the order of their ranges."""
    version: dict[str, int] | None = None
    """The conversation's version, if the segments cover all of it."""


_decode_manifest = msgspec.msgpack.Decoder(Manifest).decode


def _manifest_name(key: DocumentKey) -> int:
    return name_hash(IndexName.MESSAGE_MANIFEST, words.VERSION, key.id)


def read_terms(rows: Rows, names: list[int], keys: list[bytes]) -> list[Row]:
    """The name, key and data of the index rows that have one of these names and one of these keys."""
    found: list[Row] = []
    for start in range(0, len(names), NAMES_PER_STATEMENT):
        some = names[start : start + NAMES_PER_STATEMENT]
        condition = f"name IN ({', '.join('?' * len(some))}) AND key IN ({', '.join('?' * len(keys))})"
        found += rows.query(f"SELECT name, key, data FROM $terms WHERE {condition} AND {{scope}}", *some, *keys)
    return found


def read_manifests(rows: Rows, keys: list[DocumentKey]) -> list[Manifest]:
    names = list(map(_manifest_name, keys))
    stored = {name: _decode_manifest(data) for name, _, data in read_terms(rows, names, [b""])}
    return [stored.get(name, Manifest()) for name in names]


def is_valid(rows: Rows, key: DocumentKey, segment: Segment) -> bool:
    """Whether the conversation still has every entry of the segment."""
    origin, first_sequence, first_item = segment.first
    _, last_sequence, last_item = segment.last
    ((count,),) = rows.query(_COUNT, *key, origin, first_sequence, last_sequence, first_sequence, first_item, last_sequence, last_item)
    return bool(count == segment.entries)


def replace_manifest(replica: WritableRows, key: DocumentKey, old: Manifest, new: Manifest, pages: Iterable[Term]) -> bool:
    """Store the pages of the added segments. Does nothing and returns False if the index or those segments' entries have changed."""
    added = [segment for segment in new.segments if segment not in old.segments]
    if read_manifests(replica, [key]) != [old] or not all(is_valid(replica, key, segment) for segment in added):
        return False
    _write(replica, key, old, new, pages)
    return True


def _write(replica: WritableRows, key: DocumentKey, old: Manifest, new: Manifest, pages: Iterable[Term]) -> None:
    dropped = [segment.name for segment in old.segments if segment not in new.segments]
    for name in (_manifest_name(key), *dropped):
        replica.execute("DELETE FROM $terms WHERE name = ? AND {scope}", name)
    manifest = Term(_manifest_name(key), b"", msgspec.msgpack.encode(new))
    for term in (manifest, *pages):
        replica.execute("INSERT INTO $terms VALUES (?, ?, ?, ?, ?, ?)", replica.partition or 0, *key, *term)


def drop_removed(replica: WritableRows, key: DocumentKey, document: Document, change: Change | None) -> None:
    """Drop the segments that hold removed messages. Call after a change, or with None a snapshot, has removed entries."""
    is_retention = False
    if change is not None and change.removed_events is not None and document.exists:
        written = {entry.key for entry in change.adds if entry.kind == Kind.LOG}
        if written.issuperset(change.removed_events):
            return  # no message is gone
        is_retention = bool(written)
    if is_retention or not document.exists:
        replica.set_terms(key, [])  # this needs no read, and joins the batch's one statement
    else:
        drop_invalid(replica, key)


def drop_invalid(replica: WritableRows, key: DocumentKey) -> bool:
    """Remove the segments that have lost entries. Returns whether any segment is left."""
    (old,) = read_manifests(replica, [key])
    valid = [segment for segment in old.segments if is_valid(replica, key, segment)]
    if valid != old.segments:
        _write(replica, key, old, Manifest(valid), ())
    return bool(valid)
