"""Builds a changed document's events from its current state, so a retry never sends data that has been erased since."""

from collections.abc import Iterator, Sequence, Set
from functools import partial
from hashlib import blake2b
from typing import Any, Final, NamedTuple

from msgspec import Raw
from msgspec.json import decode, encode

from agent.core.clocks.vector import Vector, descends
from agent.documents.config import DocumentWebhook
from agent.documents.crdt.document import Document
from agent.documents.crdt.entries import Entry, is_covered
from agent.documents.crdt.partial import Selection
from agent.documents.destinations.config import ELASTICSEARCH
from agent.documents.destinations.interfaces import iso_timestamp
from agent.documents.erasure.deletion import events_per_step
from agent.documents.keys import DocumentKey
from agent.documents.replica import Replica
from agent.documents.replication.core.partitions import partition_of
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
VALUE_BYTES_MAX: Final = 1024 * 1024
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


class Event(NamedTuple):
    type: str
    data: dict[str, Any]
    message_ids: Sequence[str] | None = None
    """All of the conversation's, for a search index, if the event cannot tell which were deleted."""

    @property
    def key(self) -> str:
        """The document's collection and public ID."""
        if "conversation" in self.data:
            return f"{PERSONAS}/{ids.conversation_id(self.data['persona'], self.data['conversation'])}"
        if "room" in self.data:
            return f"{ROOMS}/{self.data['room']}"
        return f"{self.data['collection']}/{self.data['id']}"

    @property
    def messages(self) -> Sequence[Raw]:
        messages: Sequence[Raw] = self.data.get("messages", ())
        return messages

    def id(self, webhook: str, version: Vector) -> str:
        """A retry of an unchanged event has the same ID."""
        source = encode((webhook, sorted(version.items()))) + encode({"type": self.type, "data": self.data})
        return f"msg_{blake2b(source, digest_size=16).hexdigest()}"

    def body(self, changed_at: float) -> bytes:
        return encode({"type": self.type, "timestamp": iso_timestamp(changed_at), "data": self.data})

    def smaller(self) -> list[Event]:
        """The events that replace one which the receiver found too large. Empty if it cannot shrink."""
        messages = self.messages
        if len(messages) > 1:
            middle = len(messages) // 2
            return [Event(self.type, {**self.data, "messages": half}) for half in (messages[:middle], messages[middle:])]
        if messages and (shortened := _truncated(messages[0])) != messages[0]:
            return [Event(self.type, {**self.data, "messages": [shortened]})]
        if self.data.get("value") is not None:
            return [Event(self.type, {"collection": self.data["collection"], "id": self.data["id"]})]
        return []


def digest_of(message: Raw) -> bytes:
    return blake2b(message, digest_size=12).digest()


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


def _only_messages(event: Event) -> Event:
    kept = {name: event.data[name] for name in ("persona", "conversation", "messages")}
    return Event(event.type, {**kept, "deleted": ()})


def collections_of(config: DocumentWebhook, service: DocumentService) -> list[str]:
    """The collections to follow, of those that this region may hold."""
    names = set(config.collections)
    if config.conversations:
        names.add(PERSONAS)
    if config.rooms:
        names.add(ROOMS)
    return sorted(name for name in names if service.config.allows(name, service.region))


class Events:
    """Selects and describes the changes that one webhook receives."""

    def __init__(self, config: DocumentWebhook, service: DocumentService, conversations: ConversationChanges) -> None:
        self._config = config
        self._service = service
        self._conversations = conversations
        self._is_for_index = config.kind == ELASTICSEARCH

    def _is_conversation(self, key: DocumentKey) -> bool:
        return self._config.conversations and bool(ids.conversation_name(key))

    def covers(self, key: DocumentKey) -> bool:
        if key.collection == ROOMS and VERSIONS_SUFFIX in key.id:
            return False
        is_selected = key.collection != PERSONAS or PERSONAS in self._config.collections or self._is_conversation(key)
        return is_selected and ids.public(key.id).startswith(self._config.prefix)

    async def is_unchanged(self, key: DocumentKey, since: Vector) -> bool:
        current = await self._service.inspect(key, lambda document: None, Selection())
        return descends(since, current.version)

    async def must_wait(self, key: DocumentKey, after: Vector) -> bool:
        """Return whether the document may be a copy that a move or a restore has left in this cell."""
        residency = self._service.residency
        return residency is not None and await residency.may_be_outdated(key, after)

    async def of(self, key: DocumentKey, after: dict[str, int], delivered: Set[bytes], *, everything: bool) -> Versioned[list[Event]]:
        """What has changed beyond `after`, without the messages whose digests are in `delivered`. The version is how far that reaches."""
        built = await self._build(key, after, delivered, everything=everything)
        if LAYOUT.locate(key) == key and not await self._is_in_other_cell(key):
            return built
        # Moving a conversation looks like deleting it here, so only messages that have yet to move are sent. Skipping those too would
        # record them as delivered, and their new place would not send them either.
        events = [_only_messages(event) for event in built.value if event.messages]
        return Versioned(events, built.version)

    async def _is_in_other_cell(self, key: DocumentKey) -> bool:
        residency = self._service.residency
        return residency is not None and await self._service.on_replica(key.partition, lambda replica: residency.is_away(replica, key))

    async def _build(self, key: DocumentKey, after: dict[str, int], delivered: Set[bytes], *, everything: bool) -> Versioned[list[Event]]:
        if self._is_conversation(key):
            return await self._of_conversation(key, after, delivered, everything=everything)
        if key.collection == ROOMS:
            exists, version, _ = await self._exists(key)
            return Versioned([Event("room.changed" if exists else "room.deleted", {"room": key.id})], version)
        document, version, _ = await self._service.read(key)
        data = document.response()
        kind = "document.deleted" if data["value"] is None else "document.changed"
        if document.size() > VALUE_BYTES_MAX:
            data = {"collection": key.collection, "id": ids.public(key.id)}
        return Versioned([Event(kind, data)], version)

    async def _exists(self, key: DocumentKey) -> Versioned[bool]:
        return await self._service.inspect(key, lambda document: document.exists, Selection())

    async def _of_conversation(
        self, key: DocumentKey, after: dict[str, int], delivered: Set[bytes], *, everything: bool
    ) -> Versioned[list[Event]]:
        persona, _, name = ids.parse(key.id)
        names = {"persona": persona, "conversation": name}
        scan = ConversationScan(self._service, key)
        found = None if everything else await self._conversations.difference(key, after, announced=False)
        delta, version, _ = found or await scan.written_since(after, everything=everything)
        deletion = Event("conversation.deleted", names)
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
        events = [Event("conversation.changed", {**common, "messages": batch}) for batch in _batches(delta.messages)]
        if delta.reset and self._is_for_index:
            events[0] = events[0]._replace(message_ids=scan.message_ids)
        if not delta.messages and not (await self._exists(key)).value:
            # An erasure removes a conversation's content instead of deleting it, and its name may be the user's.
            events = [deletion] if self._is_for_index else [*events, deletion]
        return Versioned(events, reached)
