"""What the document store must know of personas and conversations."""

from types import MappingProxyType

from agent.chat import branches, endpoints, ids, ownership, routing
from agent.chat.export import fold_personas
from agent.chat.index import PersonaIndex
from agent.chat.model import COLLECTION
from agent.chat.watchers import ConversationWatcher, PersonaWatcher
from agent.core.crdt.document import Document
from agent.core.crdt.entries import Entry
from agent.documents.cache import DocumentKey
from agent.documents.extension import Extension


class ChatExtension(Extension):
    apis = (endpoints.API,)
    watchers = MappingProxyType({"documents.get": PersonaWatcher, "conversations.changes": ConversationWatcher})
    indexes = MappingProxyType({COLLECTION: PersonaIndex})

    may_spread = staticmethod(routing.concerns_personas)
    home_of = staticmethod(routing.home_of)
    owns = staticmethod(ownership.owns)
    documents_of = staticmethod(ownership.persona_documents)
    arrange_export = staticmethod(fold_personas)

    def can_push(self, key: DocumentKey, document: Document, added: list[Entry]) -> bool:
        """What leaves a document of the first layout may only have moved to its user's partition."""
        if key.collection != COLLECTION:
            return True
        return ids.is_spread(key.id) and not branches.hides_any(document, added)
