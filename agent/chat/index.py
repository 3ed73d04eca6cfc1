"""The index terms of the collection `personas`: those of memories, and the upkeep of the conversations' search index."""

from collections import deque
from functools import cached_property

from agent.chat.conversations import branch_gaps, deleted_branches, recency
from agent.chat.conversations.deleted_branches import DeletedBranches
from agent.chat.memories import memory_model
from agent.chat.memories.memory_cache import MemoryCache
from agent.chat.personas import ids, ownership
from agent.chat.search import message_index
from agent.core import words
from agent.core.crdt.document import Document
from agent.core.crdt.entries import Change, Entry, EntryId
from agent.documents.interface.jobs import Replica, UnfinishedError
from agent.documents.interface.terms import CollectionIndex, Term
from agent.documents.keys import DocumentKey


class PersonaIndex(CollectionIndex[Replica]):
    version = f"w{words.VERSION}or"  # the owners and the recency of conversations are indexed

    @cached_property
    def awaiting_rebuild(self) -> deque[DocumentKey]:
        """The conversations that had a search index of an earlier version. `MessageSearch.rebuild` takes them."""
        return deque()

    @cached_property
    def awaiting_rank(self) -> deque[DocumentKey]:
        """The conversations whose last message has yet to be found. `FollowUps` takes them."""
        return deque()

    @cached_property
    def awaiting_check(self) -> deque[DocumentKey]:
        """The conversations whose search index may hold the words of a deleted message. `FollowUps` takes them."""
        return deque()

    @cached_property
    def deleted_elsewhere(self) -> deque[tuple[DocumentKey, DeletedBranches]]:
        """The branches that other replicas have just deleted. `FollowUps` takes them."""
        return deque()

    @cached_property
    def memory_cache(self) -> MemoryCache:
        return MemoryCache()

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
        if memory_model.is_memory(key):
            self.memory_cache.on_update(replica, key, document)
        elif ids.conversation_name(key):
            branch_gaps.on_added(replica, key, added)
            if change is not None and change.origin != replica.origin:
                self.deleted_elsewhere.extend((key, deleted) for deleted in deleted_branches.begun_by(added))
            if ids.is_spread(key.id):
                try:
                    recency.on_update(replica, key, document, added, removed, change)
                except UnfinishedError:
                    self.awaiting_rank.append(key)

    def on_removal(self, replica: Replica, key: DocumentKey, document: Document, change: Change | None) -> None:
        if self._has_only_search_terms(key) and message_index.drop_removed(replica, key, document, change):
            self.awaiting_check.append(key)

    def repair(self, replica: Replica, key: DocumentKey) -> bool:
        ownership.restore_marker(replica, key)
        if ids.conversation_name(key) and message_index.drop_former(replica, key):
            self.awaiting_rebuild.append(key)
        if ids.conversation_name(key) and ids.is_spread(key.id):
            try:
                recency.rebuild(replica, key)
            except UnfinishedError:
                self.awaiting_rank.append(key)
        # Beside the oldest agents, this step follows every write. It must then not discard what searches have indexed.
        may_keep_terms = replica.admits_oldest_agents and self._has_only_search_terms(key)
        return may_keep_terms and message_index.drop_invalid(replica, key)

    def _has_only_search_terms(self, key: DocumentKey) -> bool:
        return bool(ids.conversation_name(key)) and not self.covers(key.id)
