"""The index terms of the collection `personas`: those of memories, and the upkeep of the conversations' search index."""

from collections import deque
from typing import Any, Final, NamedTuple

from agent.documents.crdt.document import Document
from agent.documents.crdt.entries import Change, Entry, EntryId, Kind
from agent.documents.interface.jobs import Replica, UnfinishedError
from agent.documents.interface.terms import CollectionIndex, Term
from agent.documents.keys import DocumentKey
from agent.documents.search import words
from agent.documents.text_index import log_index
from agent.roleplay.chat.conversations import branch_gaps, deleted_branches, deleted_messages, forgetting, recency
from agent.roleplay.chat.conversations.deleted_branches import DeletedBranches
from agent.roleplay.chat.indexes import memory_model, summary_rows, vector_rows
from agent.roleplay.chat.indexes.memory_cache import MemoryCache
from agent.roleplay.chat.personas import ids

UPDATED_MAX: Final = 256
_FORGOTTEN_FIELD: Final = f'"{forgetting.FORGOTTEN}":'.encode()


def _removes_text(added: Entry) -> bool:
    return added.path == deleted_messages.MARKER or _FORGOTTEN_FIELD in added.value


class Removal(NamedTuple):
    """What a change or a snapshot has removed from a conversation."""

    message_ids: list[str] | None
    """None if they are unknown."""
    is_retention: bool

    @classmethod
    def of(cls, document: Document, change: Change | None) -> Removal | None:
        """The messages that a change has removed. None for an edit, unless it deletes or forgets a version."""
        if change is None or change.removed_events is None or not document.exists:
            return cls(None, is_retention=False)
        written = {entry.key for entry in change.adds if entry.kind == Kind.LOG}
        gone = [message_id for message_id in change.removed_events if message_id not in written]
        has_new_message = not written.issubset(change.removed_events)
        return cls(gone, is_retention=has_new_message) if gone or any(map(_removes_text, change.adds)) else None


class PersonaIndex(CollectionIndex[Replica]):
    """Keeps the terms of memories, the ranks of conversations and their search index in step with each change."""

    version = f"w{words.VERSION}or"  # the owners and the recency of conversations are indexed
    keeps_vectors = False
    """Set while messages are embedded. Retention then spares the vectors of the messages that stay."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.memory_cache = MemoryCache()
        self.awaiting_rebuild: deque[DocumentKey] = deque()
        """The conversations whose search index a migration has dropped. `MessageSearch.rebuild` takes them."""
        self.awaiting_rank: deque[DocumentKey] = deque()
        """The conversations whose last message has yet to be found. `FollowUps` takes them."""
        self.awaiting_check: deque[DocumentKey] = deque()
        """The conversations whose search index may hold the words of a deleted message. `FollowUps` takes them."""
        self.deleted_elsewhere: deque[tuple[DocumentKey, DeletedBranches]] = deque()
        """The branches that other replicas have just deleted. `FollowUps` takes them."""
        self.deleted_from: deque[DocumentKey] = deque()
        """The conversations that have just lost messages, other than by retention. `Searches` takes them."""
        self.updated: deque[tuple[int, DocumentKey]] = deque(maxlen=UPDATED_MAX)
        """The latest changed documents, each with the revision that it gave its partition. Their batches may have failed."""

    def covers(self, document_id: str) -> bool:
        return super().covers(document_id) or memory_model.is_memory(DocumentKey(self.collection, document_id))

    def terms(self, document_id: str, document: Document) -> list[Term]:
        terms = super().terms(document_id, document)
        if memory_model.is_memory(DocumentKey(self.collection, document_id)):
            terms += memory_model.terms(document_id, document)
        return terms

    def on_update(
        self, replica: Replica, key: DocumentKey, document: Document, added: list[Entry], removed: list[EntryId], change: Change | None
    ) -> None:
        self.updated.append((replica.revision, key))
        if memory_model.is_memory(key):
            self.memory_cache.on_update(replica, key, document)
        elif ids.conversation_name(key):
            branch_gaps.on_added(replica, key, added)
            if removed:
                summary_rows.drop_outdated(replica, key, document, removed)
            if change is not None and change.origin != replica.origin:
                self.deleted_elsewhere.extend((key, deleted) for deleted in deleted_branches.begun_by(added))
            try:
                recency.on_update(replica, key, document, added, removed, change)
            except UnfinishedError:
                self.awaiting_rank.append(key)

    def on_removal(self, replica: Replica, key: DocumentKey, document: Document, change: Change | None) -> None:
        removal = Removal.of(document, change) if ids.conversation_name(key) else None
        if removal is None:
            return
        if not removal.is_retention:
            self.deleted_from.append(key)
        if self.covers(key.id) or (change is None and not document.exists and replica.load(key).is_being_deleted):
            return  # its terms have been replaced, or the steps of its deletion call `drop_some`
        if not document.exists or (removal.is_retention and not self.keeps_vectors):
            replica.set_terms(key, [])  # this needs no read, and joins the batch's one statement
            return
        self.drop_removed(replica, key, removal, change)

    def drop_removed(self, replica: Replica, key: DocumentKey, removal: Removal, change: Change | None) -> None:
        """Take the removed messages out of the conversation's vectors and words."""
        vector_rows.drop_messages(replica, key, removal.message_ids)
        if log_index.drop_removed(replica, key, change):
            self.awaiting_check.append(key)

    def repair(self, replica: Replica, key: DocumentKey) -> None:
        if ids.conversation_name(key):
            try:
                recency.rebuild(replica, key)
            except UnfinishedError:
                self.awaiting_rank.append(key)


def persona_index(index: object) -> PersonaIndex:
    """Narrow the type of a store's index of the collection `personas`."""
    assert isinstance(index, PersonaIndex)
    return index
