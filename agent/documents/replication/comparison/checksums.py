"""Reads the checksums of a partition's documents, and compares them with a peer's.

Replicas are never at the same point while users write. A document can be compared nevertheless if each replica has applied the other's
last change to it: its entries must then be equal.
"""

from collections.abc import Iterator
from contextlib import closing, suppress
from hashlib import blake2b
from itertools import groupby
from typing import Final

from agent.core.clocks.vector import descends
from agent.documents import damage
from agent.documents.crdt import expiry
from agent.documents.keys import DocumentKey
from agent.documents.replica import Replica, decode_entry
from agent.documents.replication.core.messages import ChecksumRequest, Checksums, DocumentChecksums
from agent.documents.replication.snapshot_reader import large_entry, stored_entries
from agent.documents.storage.database import Database, Row

PAGE_DOCUMENTS: Final = 512
PAGE_BYTES: Final = 4 * 1024 * 1024
TOMBSTONE_BYTES_MAX: Final = 128
_DOCUMENTS: Final = "SELECT collection, id, version, size FROM $documents WHERE {scope} AND collection = ?"
_ABSENT: Final = DocumentChecksums("", "", {}, [])


def checksum(data: bytes) -> bytes:
    return blake2b(data, digest_size=8).digest()


def read(replica: Replica, request: ChecksumRequest) -> Checksums | None:
    """One page, or None while a snapshot is being merged. It blocks on a connection of its own, so any thread may call it."""
    with closing(replica.database.reader()) as reader:
        cut = replica.cut(reader)
        if cut is None:
            return None
        rows, end = _first_page(_document_rows(replica, reader, request))
        documents = []
        for collection, group in groupby(rows, lambda row: row[0]):
            versions = _readable_versions(group)
            for name, checksums in _of_entries(replica, reader, collection, list(versions)).items():
                if checksums and not request.only:
                    checksums[:] = [checksum(b"".join(checksums))]
                documents.append(DocumentChecksums(collection, name, versions[name], checksums))
    seen = {name: clock.seen for name, clock in cut.clocks.items() if name in request.collections}
    return Checksums(request.number, seen, documents, end)


def _readable_versions(rows: Iterator[Row]) -> dict[str, dict[str, int]]:
    """No request can read a document whose version is damaged, so it counts as lost, and a peer can repair it."""
    versions = {name: damage.readable_version(data) for _, name, data, _ in rows}
    return {name: version for name, version in versions.items() if version is not None}


def _document_rows(replica: Replica, reader: Database, request: ChecksumRequest) -> Iterator[Row]:
    if request.only:
        for collection, name in sorted(request.only):
            if collection in request.collections:
                yield from reader.query(replica.sql(_DOCUMENTS + " AND id = ?"), collection, name)
        return
    start = DocumentKey(*request.after)
    for collection in sorted(request.collections):
        if collection >= start.collection:
            after = start.id if collection == start.collection else ""
            yield from reader.query(replica.sql(_DOCUMENTS + " AND id > ? ORDER BY id LIMIT ?"), collection, after, PAGE_DOCUMENTS)


def _first_page(rows: Iterator[Row]) -> tuple[list[Row], DocumentKey | None]:
    """The rows that fit a page, and its last document if more may follow."""
    page = []
    page_bytes = 0
    for row in rows:
        collection, name, _, size = row
        page.append(row)
        page_bytes += size
        if len(page) >= PAGE_DOCUMENTS or page_bytes >= PAGE_BYTES:
            return page, DocumentKey(collection, name)
    return page, None


def _of_entries(replica: Replica, reader: Database, collection: str, names: list[str]) -> dict[str, list[bytes]]:
    found: dict[str, list[bytes]] = {name: [] for name in names}
    for name, entry_id, inline in stored_entries(replica, reader, collection, names):
        data = inline or large_entry(replica, reader, collection, name, entry_id)
        if not _is_collectable(data):
            found[name].append(checksum(data))
    return found


def _is_collectable(data: bytes) -> bool:
    """Whether the entry is an ephemeral document's tombstone, which each replica drops in its own time."""
    if len(data) <= TOMBSTONE_BYTES_MAX:
        with suppress(*damage.DAMAGE, ValueError):
            return expiry.tombstones_gone_by([decode_entry(data)]) is not None
    return False


class PagePair:
    """Two replicas' responses to one request."""

    def __init__(self, ours: Checksums, theirs: Checksums) -> None:
        self.end = min((page.end for page in (ours, theirs) if page.end is not None), default=None)
        """The last document that both pages cover. None if both are complete."""
        self._our_seen = ours.seen
        self._their_seen = theirs.seen
        self._ours = {DocumentKey(item.collection, item.document): item for item in ours.documents}
        self._theirs = {DocumentKey(item.collection, item.document): item for item in theirs.documents}

    def is_comparable(self, key: DocumentKey) -> bool:
        if self.end is not None and key > self.end:
            return False
        if key.collection not in self._our_seen or key.collection not in self._their_seen:
            return False
        we_have_theirs = descends(self._our_seen[key.collection], self._theirs.get(key, _ABSENT).version)
        they_have_ours = descends(self._their_seen[key.collection], self._ours.get(key, _ABSENT).version)
        return we_have_theirs and they_have_ours

    def unshared(self, key: DocumentKey) -> tuple[set[bytes], set[bytes]]:
        """The document's checksums that only we have, and those that only the peer has."""
        ours = set(self._ours.get(key, _ABSENT).checksums)
        theirs = set(self._theirs.get(key, _ABSENT).checksums)
        return ours - theirs, theirs - ours

    def differing(self) -> list[DocumentKey]:
        return [key for key in sorted({*self._ours, *self._theirs}) if self.is_comparable(key) and any(self.unshared(key))]
