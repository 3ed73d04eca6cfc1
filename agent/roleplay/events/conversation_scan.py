"""Bridges a gap in the change log by reading a conversation in pages. That finds every new or edited message, but no deleted one."""

from functools import partial

from msgspec import Raw

from agent.core.clocks.vector import Vector
from agent.documents.crdt.document import Document
from agent.documents.crdt.entries import Entry, is_covered
from agent.documents.crdt.partial import Selection
from agent.documents.erasure.deletion import events_per_step
from agent.documents.keys import DocumentKey
from agent.documents.replica import Replica
from agent.documents.replication.core.partitions import partition_of
from agent.documents.service import DocumentService, Versioned
from agent.documents.store import Need
from agent.roleplay.chat.conversations import conversation_model as conversation
from agent.roleplay.chat.conversations import history
from agent.roleplay.chat.conversations.changes import Delta


def _metadata(document: Document) -> object:
    return conversation.metadata(document) if document.exists else None


class ConversationScan:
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
