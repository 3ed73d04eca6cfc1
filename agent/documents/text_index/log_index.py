"""The stored index of the words in a document's log. All calls block.

A message write does not maintain it: a search first indexes the entries that are new. The index is a list of immutable *segments*. Each
covers a range of one origin's entries, and holds their `postings`. An origin's entries arrive in order, so a range can only lose entries,
and a segment is valid while its range has as many as when it was built. Whatever lies between the segments has yet to be indexed.

A deletion or an erasure removes the affected segments in its own transaction, or a long document's in its steps. Those that an edit
outdates stay until the next search or deletion.
"""

from collections.abc import Iterable
from typing import Final

import msgspec
from msgspec import Struct

from agent.documents.crdt.entries import Change, EntryId
from agent.documents.interface import terms
from agent.documents.interface.jobs import Replica
from agent.documents.interface.terms import Rows, Term, name_hash
from agent.documents.keys import DocumentKey
from agent.documents.search import words
from agent.documents.stored_names import IndexName

CHECKED_ENTRIES_MAX: Final = 8192
"""One job checks the validity of segments with up to this many entries."""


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

    def covers(self, entry_id: EntryId) -> bool:
        return self.first <= entry_id <= self.last


class Manifest(Struct, frozen=True, array_like=True):
    segments: list[Segment] = []
    """In the order of their ranges."""
    version: dict[str, int] | None = None
    """The document's version, if the segments cover all of it."""


decode_manifest = msgspec.msgpack.Decoder(Manifest).decode


def manifest_name(key: DocumentKey, version: int = words.VERSION) -> int:
    return name_hash(IndexName.MESSAGE_MANIFEST, version, key.id)


def read_manifests(rows: Rows, keys: list[DocumentKey]) -> list[Manifest]:
    names = list(map(manifest_name, keys))
    stored = {name: decode_manifest(data) for name, _, data in terms.read(rows, names, [b""])}
    return [stored.get(name, Manifest()) for name in names]


def is_valid(rows: Rows, key: DocumentKey, segment: Segment) -> bool:
    """Whether the document still has every entry of the segment."""
    return terms.count_entries(rows, key, segment.first, segment.last) == segment.entries


def replace_manifest(replica: Replica, key: DocumentKey, old: Manifest, new: Manifest, built: list[Segment], pages: Iterable[Term]) -> bool:
    """Store pages of the `built` segments. Does nothing and returns False if the index or those segments' entries have changed."""
    if read_manifests(replica, [key]) != [old] or not all(is_valid(replica, key, segment) for segment in built):
        return False
    incomplete = [segment.name for segment in built if segment in old.segments]
    terms.exchange(replica, key, incomplete, ())
    _write(replica, key, old, new, pages)
    return True


def _write(replica: Replica, key: DocumentKey, old: Manifest, new: Manifest, pages: Iterable[Term]) -> None:
    dropped = [segment.name for segment in old.segments if segment not in new.segments]
    manifest = Term(manifest_name(key), b"", msgspec.msgpack.encode(new))
    terms.exchange(replica, key, [manifest.name, *dropped], [manifest, *pages])


def drop_removed(replica: Replica, key: DocumentKey, change: Change | None) -> bool:
    """Drop the segments that hold removed messages. Call after a change, or with None a snapshot, has removed some.

    Returns whether the others have yet to be checked, since they may hold a removed message's text from before an edit.
    """
    (old,) = read_manifests(replica, [key])
    is_long = sum(segment.entries for segment in old.segments) > CHECKED_ENTRIES_MAX
    if change is None or not is_long:
        _keep(replica, key, old, [segment for segment in old.segments if is_valid(replica, key, segment)])
        return False
    _keep(replica, key, old, [segment for segment in old.segments if not any(map(segment.covers, change.removes))])
    return True


def _keep(replica: Replica, key: DocumentKey, old: Manifest, segments: list[Segment]) -> None:
    if segments != old.segments:
        _write(replica, key, old, Manifest(segments), ())


def check_next(replica: Replica, key: DocumentKey, after: EntryId) -> EntryId | None:
    """Drop the first segment after an entry if it is invalid. Returns its last entry, or None if there is no such segment."""
    (old,) = read_manifests(replica, [key])
    following = next((segment for segment in old.segments if segment.first > after), None)
    if following is None:
        return None
    if not is_valid(replica, key, following):
        _keep(replica, key, old, [segment for segment in old.segments if segment != following])
    return following.last


def drop_some(replica: Replica, key: DocumentKey) -> bool:
    """Drop one segment of a document that is being removed. Returns whether there was one."""
    (old,) = read_manifests(replica, [key])
    _keep(replica, key, old, old.segments[:-1])
    return bool(old.segments)
