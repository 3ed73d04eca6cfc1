"""What the document store must know of personas and conversations."""

from types import MappingProxyType

from agent.core.crdt.document import Document
from agent.core.crdt.entries import Entry
from agent.documents.cache import DocumentKey
from agent.documents.extension import Extension
from agent.documents.personas import branches, endpoints, ids, ownership, routing
from agent.documents.personas.export import fold_personas
from agent.documents.personas.index import PersonaIndex
from agent.documents.personas.layout import describe_layout
from agent.documents.personas.model import COLLECTION
from agent.documents.personas.watchers import ConversationWatcher, PersonaWatcher
from agent.documents.service import DocumentService
from agent.documents.stats import ReplicaStatus


class ChatExtension(Extension):
    apis = (endpoints.API,)
    watchers = MappingProxyType({"documents.get": PersonaWatcher, "conversations.changes": ConversationWatcher})
    indexes = MappingProxyType({COLLECTION: PersonaIndex})

    may_spread = staticmethod(routing.concerns_personas)
    home_of = staticmethod(routing.home_of)
    owns = staticmethod(ownership.owns)
    documents_of = staticmethod(ownership.persona_documents)
    arrange_export = staticmethod(fold_personas)

    def add_status(self, service: DocumentService, status: ReplicaStatus) -> None:
        status["personas"] = describe_layout(service)

    def can_push(self, key: DocumentKey, document: Document, added: list[Entry]) -> bool:
        """What leaves a document of the first layout may only have moved to its user's partition."""
        if key.collection != COLLECTION:
            return True
        return ids.is_spread(key.id) and not branches.hides_any(document, added)
