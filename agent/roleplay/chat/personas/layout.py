"""Stores a persona's conversations in their users' partitions, and runs reads where a persona's documents are."""

from collections.abc import Callable, Iterable
from types import MappingProxyType
from typing import Final

from agent.documents.interface.jobs import Replica, Write
from agent.documents.interface.owners import Forwarder, Operation
from agent.documents.interface.routes import Consistency, Layout, Requests
from agent.documents.interface.service import DocumentService, Status
from agent.documents.keys import DocumentKey
from agent.documents.stored_names import InternalCollection
from agent.roleplay.chat.config import ChatConfig
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.personas.model import COLLECTION
from agent.roleplay.chat.personas.ownership import indexing_conversation

_MARK: Final = Write(lambda editor: None)
_MARK_KEY: Final = DocumentKey(InternalCollection.PERSONA_LAYOUT, "")


def record_layout(replica: Replica) -> None:
    """Note in the partition's log, ahead of its first persona, that personas are stored by user."""
    if InternalCollection.PERSONA_LAYOUT not in replica.received:
        replica.write(_MARK_KEY, _MARK)


class PersonaLayout(Layout):
    def locate(self, key: DocumentKey) -> DocumentKey:
        conversation = ids.conversation_name(key)
        return ids.spread(ids.public(key.id), conversation) if conversation else key

    def prepare(self, key: DocumentKey, write: Write) -> Write:
        return write._replace(edit=indexing_conversation(key, write.edit)).guarded_by(record_layout)


LAYOUT: Final = PersonaLayout()
LAYOUTS: Final = MappingProxyType({COLLECTION: LAYOUT})


class ChatRequests(Requests):
    """The store's request handling, with the layout of personas and the settings of chat."""

    def __init__(
        self, service: DocumentService, status: Status, consistency: Consistency, forwarder: Forwarder, config: ChatConfig | None = None
    ) -> None:
        super().__init__(service, status, consistency, forwarder, LAYOUTS)
        self.config = config or ChatConfig()

    async def gather[Q, R](
        self, partitions: Iterable[int] | None, operation: Operation[Q, R], query: Callable[[list[int]], Q], deadline: float
    ) -> list[R]:
        """Run a read at the owners of these partitions, or with None of all."""
        if partitions is None:
            return await self.scatter(operation, query, deadline)
        return await self.forwarder.scatter(sorted(set(partitions)), operation, query, deadline)
