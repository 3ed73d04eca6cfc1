"""The part of an `Extension` that the storage thread calls."""

from collections.abc import Mapping
from enum import Enum, auto
from types import MappingProxyType

from agent.documents.crdt.document import Document
from agent.documents.crdt.editor import Editor
from agent.documents.crdt.entries import Entry
from agent.documents.indexes.definitions import CollectionIndex
from agent.documents.keys import FIRST_PUBLIC, DocumentKey


class Share(Enum):
    """A subject's part of a document."""

    NOTHING = auto()
    TAGGED = auto()
    NAMED = auto()
    """The tagged entries, and those without a subject."""
    WHOLE = auto()

    def includes(self, subject: str, tag: str | None) -> bool:
        """Whether an entry that is tagged so belongs to the subject."""
        if self is Share.NAMED:
            return not tag or tag == subject or tag < FIRST_PUBLIC  # the others are the store's own tags
        return self is Share.WHOLE or (self is Share.TAGGED and tag == subject)


class StorageHooks[ReplicaT]:
    indexes: Mapping[str, type[CollectionIndex[ReplicaT]]] = MappingProxyType({})
    """By collection, an index that exists without being configured."""
    collections: frozenset[str] = frozenset()
    """Those in which an entry's subject is only its author, so that a document's owner owns all of it."""

    # -- change streams

    def can_push(self, key: DocumentKey, document: Document, added: list[Entry]) -> bool:
        """Whether watchers can show a change as it is. Otherwise they read the document again."""
        return True

    # -- deletion

    def dependents(self, replica: ReplicaT, key: DocumentKey) -> list[DocumentKey]:
        """The documents that are deleted together with this one. They must be in its collection and partition."""
        return []

    # -- export and erasure

    def owns(self, subject: str, key: DocumentKey) -> bool:
        """Whether the document is known to be the subject's own, whatever its stored ID and its collection's policy."""
        return False

    def documents_of(self, replica: ReplicaT, subject: str) -> list[DocumentKey]:
        """The documents for which `owns` holds, and whose stored IDs do not start with the subject's name."""
        return []

    def share_of_namesake(self, user: str, key: DocumentKey) -> Share | None:
        """The user's part of a document of something else with the same name, such as a persona. None for any other document."""
        return None

    def drop_derived(self, replica: ReplicaT, key: DocumentKey) -> bool:
        """Remove some index rows of a long document, before a deletion or an erasure removes events. Returns whether there were any."""
        return False

    def on_erased(self, editor: Editor, key: DocumentKey, entries: list[Entry], time: float) -> None:
        """Add to the change that erases these entries."""
        return
