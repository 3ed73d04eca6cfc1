"""What a subject owns: the entries tagged with it, and those without a subject in the documents that are named for it.

A document is named for a subject if its ID is the subject's name or lies below `name/`, or if an extension says so. An ID of digits could
be an order's as well as a user's, so it counts only where the collection's policy, an extension or a text edit by that subject says so.
"""

from typing import Final

from agent.documents import damage, id_scans
from agent.documents.crdt import expiry
from agent.documents.crdt.document import EMPTY_MARKER
from agent.documents.crdt.entries import Entry, Kind
from agent.documents.hooks import Share
from agent.documents.keys import DocumentKey, range_below
from agent.documents.replica import ERASURES, Replica, decode_entry
from agent.documents.replication.core.partitions import partition_of
from agent.documents.stored_names import SubjectPrefix

UNTAGGED_ROWS: Final = 64
_ENTRIES: Final = "FROM $entries WHERE {scope} AND collection = ? AND "
_UNTAGGED: Final = "coalesce(subject, '') = ''"


def owns(replica: Replica, subject: str, key: DocumentKey) -> bool:
    """Whether the document is the subject's own, apart from the values that name another subject."""
    if any(extension.owns(subject, key) for extension in replica.store.extensions):
        return True
    if not key.is_named_for(subject):
        return False
    if _is_ambiguous(replica, subject, key.collection):
        return _is_claimed(replica, subject, key)
    return replica.config.policy(key.collection).named_for_users is not False


def _is_ambiguous(replica: Replica, subject: str, collection: str) -> bool:
    is_internal = collection.startswith("_")
    return subject.isdecimal() and not is_internal and replica.config.policy(collection).named_for_users is None


def _is_claimed(replica: Replica, subject: str, key: DocumentKey) -> bool:
    """Whether the subject has edited text or a list there, which it can do only in a document of its own."""
    return bool(replica.query(f"SELECT 1 {_ENTRIES} document = ? AND subject = ? LIMIT 1", *key, SubjectPrefix.CLAIM + subject))


def share_of(replica: Replica, subject: str, key: DocumentKey, *, user_only: bool) -> Share:
    """The subject's part of the document. `user_only` leaves out a persona with the same name."""
    extensions = replica.store.extensions
    if user_only:
        for extension in extensions:
            if (share := extension.share_of_namesake(subject, key)) is not None:
                return share
    if not owns(replica, subject, key):
        return Share.TAGGED
    tags_authors = any(key.collection in extension.collections for extension in extensions)
    return Share.WHOLE if tags_authors else Share.NAMED


def owned_documents(replica: Replica, subject: str, *, user_only: bool = False) -> list[DocumentKey]:
    """The subject's own documents. Blocks."""
    keys = set(extension_documents(replica, subject))
    if replica.partition == partition_of(subject):
        for collection in replica.clocks.keys() - {ERASURES}:
            if id_scans.has_stored(replica, collection, subject):
                keys.add(DocumentKey(collection, subject))
            keys.update(DocumentKey(collection, name) for name in id_scans.between(replica, collection, *range_below(subject)))
    return sorted(key for key in keys if share_of(replica, subject, key, user_only=user_only) in (Share.NAMED, Share.WHOLE))


def undecided_collections(replica: Replica, subject: str) -> list[str]:
    """The collections in which a value has no owner, but would be the subject's if its name counted. Blocks."""
    if replica.partition != partition_of(subject):
        return []
    ambiguous = [collection for collection in replica.clocks if _is_ambiguous(replica, subject, collection)]
    return [collection for collection in ambiguous if _has_unowned_value(replica, subject, collection)]


def _has_unowned_value(replica: Replica, subject: str, collection: str) -> bool:
    named = f"SELECT DISTINCT document {_ENTRIES} document >= ? AND document < ? AND {_UNTAGGED}"
    _, end = range_below(subject)
    for (name,) in replica.query(named, collection, subject, end):
        key = DocumentKey(collection, name)
        if key.is_named_for(subject) and not owns(replica, subject, key) and _has_untagged_content(replica, key):
            return True
    return False


def _has_untagged_content(replica: Replica, key: DocumentKey) -> bool:
    rows = replica.query(f"SELECT data {_ENTRIES} document = ? AND {_UNTAGGED} LIMIT ?", *key, UNTAGGED_ROWS)
    try:
        return len(rows) == UNTAGGED_ROWS or any(is_content(decode_entry(data)) for (data,) in rows)
    except damage.DAMAGE:
        return True


def extension_documents(replica: Replica, subject: str) -> list[DocumentKey]:
    return [key for extension in replica.store.extensions for key in extension.documents_of(replica, subject)]


def is_content(entry: Entry) -> bool:
    """Whether the entry is neither a tombstone, a marker nor a time to live."""
    if entry.path == expiry.PATH:
        return entry.key == EMPTY_MARKER
    return entry.kind != Kind.TOMBSTONE
