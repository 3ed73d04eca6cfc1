"""The change events of conversations and rooms. `agent.documents.events` sends them, together with those of plain documents."""

from collections.abc import Iterator, Sequence, Set
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final

from msgspec import Raw
from msgspec.json import decode, encode

from agent.core.clocks.vector import Vector
from agent.documents.config import DocumentWebhook
from agent.documents.crdt.document import Document
from agent.documents.crdt.entries import Entry, is_covered
from agent.documents.crdt.partial import Selection
from agent.documents.destinations.config import ELASTICSEARCH
from agent.documents.destinations.index_mappings import texts_in
from agent.documents.destinations.interfaces import IndexUpdate, iso_timestamp
from agent.documents.erasure.deletion import events_per_step
from agent.documents.events.events import ITSELF, Event, Events, digest_of, texts_of
from agent.documents.keys import DocumentKey
from agent.documents.replica import Replica
from agent.documents.replication.core.partitions import partition_of
from agent.documents.scanner import Scanner
from agent.documents.service import DocumentService, Versioned
from agent.documents.store import Need
from agent.documents.yjs.versions import SUFFIX as VERSIONS_SUFFIX
from agent.roleplay.chat.conversations import conversation_model as conversation
from agent.roleplay.chat.conversations import history
from agent.roleplay.chat.conversations.changes import ConversationChanges, Delta
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.personas.layout import LAYOUT
from agent.roleplay.chat.personas.model import COLLECTION as PERSONAS

ROOMS: Final = "rooms"
MESSAGES_PER_EVENT: Final = 100
MESSAGE_BYTES_PER_EVENT: Final = 64 * 1024
"""With a conversation's metadata, an event then stays below 100 KiB, a common limit of web frameworks."""
TRUNCATED_CHARACTERS: Final = 1000


def _metadata(document: Document) -> object:
    return conversation.metadata(document) if document.exists else None


class ConversationScan:
    """Bridges a gap in the change log by reading a conversation in pages. That finds every new or edited message, but no deleted one."""

    def __init__(self, service: DocumentService, key: DocumentKey) -> None:
        self.message_ids: list[str] = []
        """Of all messages that it has passed."""
        self._service = service
        self._key = key

    async def written_since(self, after: Vector, *, everything: bool) -> Versioned[Delta]:
        """The version is that of the start, so whatever changes meanwhile is sent again. `everything` includes moved messages."""
        metadata, version, _ = await self._service.inspect(self._key, _metadata, Selection())
        messages: list[Raw] = []
        last = history.START
        need = Need(self._key, Selection())
        partition = partition_of(self._key.id)
        while page := await self._service.on_replica(partition, partial(self._page_after, last), need=need):
            last = min(page[-1], key=Entry.order)
            for entries in page:
                self.message_ids.append(entries[0].key)
                is_new = not all(is_covered(entry, after) for entry in entries) and conversation.is_news(entries)
                if is_new or (everything and conversation.is_announced(entries)):
                    messages.append(conversation.render(entries))
        return Versioned(Delta({}, reset=True, messages=tuple(messages), metadata=metadata), version)

    def _page_after(self, last: Entry, replica: Replica) -> list[list[Entry]]:
        document = replica.load(self._key)
        count = events_per_step(document) if replica.can_load_in_parts(document) else len(document.entries)
        return replica.events_after(self._key, last, count)


def _entry_name(message_id: str) -> str:
    return f"message/{message_id}"


@dataclass(frozen=True)
class ConversationEvent(Event):
    message_ids: Sequence[str] | None = None
    """All of the conversation's, for a search index, if the event cannot tell which were deleted."""

    @property
    def parts(self) -> Sequence[Raw]:
        messages: Sequence[Raw] = self.data.get("messages", ())
        return messages

    def _with_messages(self, messages: Sequence[Raw]) -> Event:
        return ConversationEvent(self.type, self.key, {**self.data, "messages": messages})

    def smaller(self) -> list[Event]:
        messages = self.parts
        if len(messages) > 1:
            middle = len(messages) // 2
            return [self._with_messages(messages[:middle]), self._with_messages(messages[middle:])]
        if messages and (shortened := _truncated(messages[0])) != messages[0]:
            return [self._with_messages([shortened])]
        return []

    def after_move(self) -> list[Event]:
        """Keep only the messages that have yet to move.

        Skipping those too would record them as delivered, and their new place would not send them either.
        """
        if not self.parts:
            return []
        kept = {name: self.data[name] for name in ("persona", "conversation", "messages")}
        return [ConversationEvent(self.type, self.key, {**kept, "deleted": ()})]

    def index_update(self, changed_at: float) -> IndexUpdate:
        """A search index has one entry for the conversation's metadata, and one for each message."""
        if self.type == "conversation.deleted":
            return IndexUpdate({}, keep_only=())
        data = self.data
        common = {"timestamp": iso_timestamp(changed_at), "persona": data["persona"], "conversation": data["conversation"]}
        entries: dict[str, dict[str, Any] | None] = dict.fromkeys(map(_entry_name, data["deleted"] or ()))
        if "metadata" in data:
            entries[ITSELF] = {"type": "conversation", **common, "metadata": data["metadata"], "text": texts_of(data["metadata"])}
        for message in self.parts:
            fields = decode(message)
            message_id = fields.get("id") if isinstance(fields, dict) else None
            if message_id is not None:  # without one, as the document API can write it, the entry could never be deleted
                texts = list(texts_in([fields.get("content"), fields.get("metadata")]))
                entries[_entry_name(message_id)] = {"type": "message", **common, "id": str(message_id), "message": fields, "text": texts}
        if self.message_ids is None:
            return IndexUpdate(entries)
        return IndexUpdate(entries, keep_only=[ITSELF, *map(_entry_name, self.message_ids)])


def _truncated(message: Raw) -> Raw:
    fields = decode(message)
    if not isinstance(fields, dict):
        return message
    kept = {name: fields[name] for name in ("id", "author", "reply_to", "time", "position") if name in fields}
    return Raw(encode({**kept, "content": str(fields.get("content"))[:TRUNCATED_CHARACTERS], "truncated": True}))


def _batches(messages: Sequence[Raw]) -> Iterator[list[Raw]]:
    """At least one batch, which may be empty."""
    batch: list[Raw] = []
    size = 0
    for message in messages:
        if batch and (len(batch) == MESSAGES_PER_EVENT or size + len(message) > MESSAGE_BYTES_PER_EVENT):
            yield batch
            batch = []
            size = 0
        batch.append(message)
        size += len(message)
    yield batch


class RoleplayEvents(Events):
    def __init__(self, config: DocumentWebhook, service: DocumentService, scanner: Scanner) -> None:
        super().__init__(config, service)
        self._conversations = ConversationChanges(service, scanner)
        self._is_for_index = config.kind == ELASTICSEARCH

    def _selected_collections(self) -> set[str]:
        names = super()._selected_collections()
        if self._config.conversations:
            names.add(PERSONAS)
        if self._config.rooms:
            names.add(ROOMS)
        return names

    def _is_conversation(self, key: DocumentKey) -> bool:
        return self._config.conversations and bool(ids.conversation_name(key))

    def covers(self, key: DocumentKey) -> bool:
        if key.collection == ROOMS and VERSIONS_SUFFIX in key.id:
            return False
        is_selected = key.collection != PERSONAS or PERSONAS in self._config.collections or self._is_conversation(key)
        return is_selected and super().covers(key)

    async def _has_moved(self, key: DocumentKey) -> bool:
        return LAYOUT.locate(key) != key or await super()._has_moved(key)

    async def _build(self, key: DocumentKey, after: dict[str, int], delivered: Set[bytes], *, everything: bool) -> Versioned[list[Event]]:
        if self._is_conversation(key):
            return await self._of_conversation(key, after, delivered, everything=everything)
        if key.collection == ROOMS:
            exists, version, _ = await self._exists(key)
            kind = "room.changed" if exists else "room.deleted"
            return Versioned([Event(kind, f"{ROOMS}/{key.id}", {"room": key.id})], version)
        return await super()._build(key, after, delivered, everything=everything)

    async def _exists(self, key: DocumentKey) -> Versioned[bool]:
        return await self._service.inspect(key, lambda document: document.exists, Selection())

    async def _of_conversation(
        self, key: DocumentKey, after: dict[str, int], delivered: Set[bytes], *, everything: bool
    ) -> Versioned[list[Event]]:
        persona, _, name = ids.parse(key.id)
        names = {"persona": persona, "conversation": name}
        event_key = f"{PERSONAS}/{ids.conversation_id(persona, name)}"
        scan = ConversationScan(self._service, key)
        found = None if everything else await self._conversations.difference(key, after, announced=False)
        delta, version, _ = found or await scan.written_since(after, everything=everything)
        deletion = ConversationEvent("conversation.deleted", event_key, names)
        if delta.reset and delta.metadata is None:
            return Versioned([deletion], version)
        reached = version if delta.reset else delta.seen
        undelivered = tuple(message for message in delta.messages if digest_of(message) not in delivered)
        delta = delta._replace(messages=undelivered)
        if delta.is_empty:
            return Versioned([], reached)
        common: dict[str, Any] = {**names, "deleted": None if delta.reset else delta.deleted}
        if delta.metadata is not None:
            common["metadata"] = delta.metadata
        events = [ConversationEvent("conversation.changed", event_key, {**common, "messages": batch}) for batch in _batches(delta.messages)]
        if delta.reset and self._is_for_index:
            events[0] = replace(events[0], message_ids=scan.message_ids)
        if not delta.messages and not (await self._exists(key)).value:
            # An erasure removes a conversation's content instead of deleting it, and its name may be the user's.
            events = [deletion] if self._is_for_index else [*events, deletion]
        return Versioned(list(events), reached)
