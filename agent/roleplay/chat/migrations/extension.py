"""Adds what earlier releases have left behind to the document store's knowledge of chat."""

from types import MappingProxyType

from agent.documents.crdt.document import Document
from agent.documents.crdt.entries import Entry
from agent.documents.interface.jobs import Replica
from agent.documents.keys import DocumentKey
from agent.roleplay.chat.extension import ChatExtension
from agent.roleplay.chat.migrations.first_layout import is_vacated, unmoved_conversations
from agent.roleplay.chat.migrations.indexes import MigratingIndex, hidden_conversations
from agent.roleplay.chat.personas.model import COLLECTION


class MigratingExtension(ChatExtension):
    indexes = MappingProxyType({COLLECTION: MigratingIndex})

    def candidates(self, replica: Replica, user: str) -> list[str]:
        former = unmoved_conversations(replica, user) + hidden_conversations(replica, user)
        return super().candidates(replica, user) + former

    def can_push(self, key: DocumentKey, document: Document, added: list[Entry]) -> bool:
        return not is_vacated(key) and super().can_push(key, document, added)
