"""Finds the texts of a document that lack vectors, and stores their vectors unless the texts have gone meanwhile. All calls block."""

import time
from typing import Final, NamedTuple, Protocol

from agent.documents.crdt.entries import Entry, EntryId, Kind
from agent.documents.interface import terms
from agent.documents.interface.jobs import Replica, decode_entry
from agent.documents.interface.terms import Rows
from agent.documents.keys import DocumentKey
from agent.roleplay.chat.conversations.conversation_model import MESSAGES
from agent.roleplay.chat.conversations.stored_message import merge_versions
from agent.roleplay.chat.embeddings.pieces import pieces_of
from agent.roleplay.chat.indexes import memory_model, vector_rows
from agent.roleplay.chat.indexes.memory_cache import Scope
from agent.roleplay.chat.indexes.memory_model import Memory
from agent.roleplay.chat.indexes.persona_index import memory_cache_of
from agent.roleplay.chat.indexes.speech import passage_of
from agent.roleplay.chat.indexes.vector_rows import Progress
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.scoring.fingerprints import fingerprint
from agent.roleplay.chat.scoring.meaning import Model

MEMORY_FINGERPRINT: Final = 0
"""A memory's row names its document instead."""


class Text(NamedTuple):
    fingerprint: int
    pieces: list[str]


class Pending(Protocol):
    @property
    def key(self) -> DocumentKey: ...

    @property
    def texts(self) -> list[Text]: ...

    @property
    def has_more(self) -> bool: ...

    def store(self, replica: Replica, records: list[bytes]) -> list[bytes] | None:
        """`records` follow the order of `texts`. Returns those that it has stored, or None if the document must be read again."""


class PendingMessages(NamedTuple):
    key: DocumentKey
    texts: list[Text]
    has_more: bool
    messages: list[tuple[EntryId, str]]
    """The entry and the ID of each text's message."""
    stored: Progress
    progress: Progress

    def store(self, replica: Replica, records: list[bytes]) -> list[bytes] | None:
        if replica.load(self.key).is_being_deleted:
            return []
        if vector_rows.read_progress(replica, [self.key]) != [self.stored]:
            return None
        existing = terms.existing_entries(replica, self.key, [entry_id for entry_id, _ in self.messages])
        by_message = {name: data for (entry_id, name), data in zip(self.messages, records, strict=True) if entry_id in existing}
        if self.messages and not existing:
            return None  # the conversation may be gone, and must not get a row again
        vector_rows.store_messages(replica, self.key, self.progress, by_message)
        return list(by_message.values())


class PendingMemory(NamedTuple):
    key: DocumentKey
    texts: list[Text]
    memory: Memory
    has_more: bool = False

    def store(self, replica: Replica, records: list[bytes]) -> list[bytes] | None:
        if not records[0] or _memory_in(replica, self.key) != self.memory:
            return []  # a change queues the document again
        persona = ids.parse(self.key.id).persona
        vector_rows.store_memory(replica, persona, self.key, self.memory.user, records[0])
        scope = Scope(persona, self.memory.user or "", vector_rows.model_tag(records[0]))
        memory_cache_of(replica.store.indexes).on_embedded(replica, scope, self.key, records[0])
        return records


def _text_of(key: DocumentKey, entry: Entry) -> Text | None:
    """None for a reply that is still being written. A message that no prompt may quote has no pieces."""
    if entry.kind != Kind.LOG or entry.path != MESSAGES:
        return None
    message = merge_versions([entry])
    if message.as_of(time.time()).is_streaming:
        return None
    passage = passage_of(ids.conversation_name(key), [entry])
    return Text(0, []) if passage is None else Text(fingerprint(message.content), pieces_of(passage.content))


def find_messages(rows: Rows, model: Model, keys: list[DocumentKey], limit: int) -> list[Pending]:
    """Reads up to `limit` entries of each conversation."""
    found: list[Pending] = []
    for key, stored in zip(keys, vector_rows.read_progress(rows, keys), strict=True):
        progress = stored if stored.tag == model.tag else Progress(model.tag)
        entries = list(map(decode_entry, terms.entries_beyond(rows, key, progress.last_entries, limit)))
        texts = {(entry.id, entry.key): text for entry in entries if (text := _text_of(key, entry)) is not None}
        has_more = len(entries) == limit
        if texts or has_more:
            found.append(
                PendingMessages(key, list(texts.values()), has_more, list(texts), stored, progress.after(one.id for one in entries))
            )
    return found


def _memory_in(replica: Replica, key: DocumentKey) -> Memory | None:
    return next((stored.memory for stored in memory_model.read(key, replica.document(key))), None)


def find_memory(model: Model, replica: Replica, key: DocumentKey) -> Pending | None:
    memory = _memory_in(replica, key)
    if memory is None or vector_rows.has_memory(replica, model, ids.parse(key.id).persona, key):
        return None
    return PendingMemory(key, [Text(MEMORY_FINGERPRINT, pieces_of(memory.content))], memory)
