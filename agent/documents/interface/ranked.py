"""Lists a subject's documents in an order that an application maintains, at a cost that does not grow with their number.

A document in its owner's partition has a *rank* in that owner's list. The documents in which the subject is only a *guest*, with some
entries, have none. The index of subjects finds those in other partitions. In the subject's own it would also visit all that the subject
owns, so there each guest has a row.

The rows are stored under IDs beside the document's, so replacing them leaves its other terms alone. All calls block.
"""

from collections.abc import Iterable
from typing import Final, NamedTuple

from agent.documents.crdt.document import Document
from agent.documents.damage import readable_version
from agent.documents.interface.scans import documents_of_subject
from agent.documents.keys import DocumentKey
from agent.documents.replica import Replica
from agent.documents.replication.core.partitions import partition_of
from agent.documents.scanner import Reader
from agent.documents.storage.batches import Term, name_hash, repeated_name_hash
from agent.documents.stored_names import DocumentPrefix, IndexName

_PAGE: Final = (
    "SELECT key, substr(document, 2), "
    "(SELECT version FROM $documents AS d WHERE d.part = t.part AND d.collection = t.collection AND d.id = substr(t.document, 2)) "
    "FROM $terms AS t WHERE name = ? AND {scope} AND (key, document) > (?, ?) ORDER BY key, document LIMIT ?"
)
_GUEST_ROW: Final = "FROM $terms WHERE name = ? AND key = ? AND document = ? AND {scope}"


class Ranked(NamedTuple):
    rank: bytes
    id: str
    version: dict[str, int]


def set_rank(replica: Replica, key: DocumentKey, owner: str, rank: bytes | None) -> None:
    """Put the document at this place in its owner's list.

    None takes the document off the list. It reads nothing, and joins the batch's one statement.
    """
    terms = [] if rank is None else [Term(repeated_name_hash(IndexName.RANKS, key.collection, owner), rank)]
    replica.set_terms(DocumentKey(key.collection, DocumentPrefix.RANK + key.id), terms)


def page(reader: Reader, collection: str, owner: str, after: tuple[bytes, str], limit: int) -> list[Ranked]:
    """The owner's documents after a rank and an ID."""
    rank, document_id = after
    rows = reader.query(_PAGE, name_hash(IndexName.RANKS, collection, owner), rank, DocumentPrefix.RANK + document_id, limit)
    return [Ranked(bytes(rank), name, readable_version(version) or {}) for rank, name, version in rows if version is not None]


def _guest_row(key: DocumentKey, subject: str) -> tuple[int, bytes, str]:
    return name_hash(IndexName.GUESTS, key.collection), subject.encode(), DocumentPrefix.GUESTS + key.id


def add_guests(replica: Replica, key: DocumentKey, subjects: Iterable[str]) -> None:
    for subject in subjects:
        is_internal = subject < " "
        if is_internal or partition_of(subject) != replica.partition:
            continue
        name, guest, document_id = row = _guest_row(key, subject)
        if not replica.query(f"SELECT 1 {_GUEST_ROW}", *row):
            replica.execute("INSERT INTO $terms VALUES ({part}?, ?, ?, ?, NULL)", key.collection, document_id, name, guest)


def drop_departed_guests(replica: Replica, key: DocumentKey, document: Document) -> None:
    """Remove the rows of the guests who have no entry left in the document."""
    if not document.exists:
        replica.set_terms(DocumentKey(key.collection, DocumentPrefix.GUESTS + key.id), [])
        return
    logs = [name_hash(key), *(name_hash(key, path) for path in document.event_counts)]
    any_entry = "SELECT 1 FROM $entries WHERE subject = ? AND {scope} AND log = ? LIMIT 1"
    guests = replica.query("SELECT key FROM $terms WHERE document = ? AND collection = ?", DocumentPrefix.GUESTS + key.id, key.collection)
    for subject in (bytes(guest).decode() for (guest,) in guests):
        if not any(replica.query(any_entry, subject, log) for log in logs):
            replica.execute(f"DELETE {_GUEST_ROW}", *_guest_row(key, subject))


def stored_subjects(replica: Replica, key: DocumentKey) -> set[str]:
    rows = replica.query("SELECT DISTINCT subject || '' FROM $entries WHERE {scope} AND collection = ? AND document = ?", *key)
    return {subject for (subject,) in rows if subject}


def visited_by(reader: Reader, collection: str, subject: str) -> set[str]:
    """The IDs of the documents in which the subject is a guest."""
    select = "SELECT substr(document, 2) FROM $terms WHERE name = ? AND key = ? AND {scope}"
    at_home = reader.query(select, name_hash(IndexName.GUESTS, collection), subject.encode())
    return {name for (name,) in at_home} | documents_of_subject(reader, collection, subject, skipped=partition_of(subject))
