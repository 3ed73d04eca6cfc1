"""What a subject owns: the document with its name, those below `name/`, those that an extension names, and entries tagged with it."""

from agent.documents import id_scans
from agent.documents.crdt import expiry
from agent.documents.crdt.document import EMPTY_MARKER
from agent.documents.crdt.entries import Entry, Kind
from agent.documents.hooks import Share
from agent.documents.keys import DocumentKey, range_below
from agent.documents.replica import ERASURES, Replica
from agent.documents.replication.core.partitions import partition_of


def owns(replica: Replica, subject: str, key: DocumentKey) -> bool:
    """Whether the subject owns the whole document."""
    return key.is_named_for(subject) or any(extension.owns(subject, key) for extension in replica.store.extensions)


def share_of(replica: Replica, subject: str, key: DocumentKey, *, user_only: bool) -> Share:
    """The subject's part of the document. `user_only` leaves out a persona with the same name."""
    if user_only:
        for extension in replica.store.extensions:
            if (share := extension.share_of_namesake(subject, key)) is not None:
                return share
    return Share.WHOLE if owns(replica, subject, key) else Share.TAGGED


def owned_documents(replica: Replica, subject: str, *, user_only: bool = False) -> list[DocumentKey]:
    """The documents that the subject owns whole. Blocks."""
    keys = set(extension_documents(replica, subject))
    if replica.partition == partition_of(subject):
        for collection in replica.clocks.keys() - {ERASURES}:
            if id_scans.has_stored(replica, collection, subject):
                keys.add(DocumentKey(collection, subject))
            keys.update(DocumentKey(collection, name) for name in id_scans.between(replica, collection, *range_below(subject)))
    if user_only:
        keys = {key for key in keys if share_of(replica, subject, key, user_only=True) is Share.WHOLE}
    return sorted(keys)


def extension_documents(replica: Replica, subject: str) -> list[DocumentKey]:
    return [key for extension in replica.store.extensions for key in extension.documents_of(replica, subject)]


def is_content(entry: Entry) -> bool:
    """Whether the entry is neither a tombstone, a marker nor a time to live."""
    if entry.path == expiry.PATH:
        return entry.key == EMPTY_MARKER
    return entry.kind != Kind.TOMBSTONE
