"""What the document store must know of personas and conversations."""

from collections import defaultdict
from types import MappingProxyType

from msgspec import MsgspecError, Raw
from msgspec.json import Decoder, encode

from agent.chat.conversations import branches
from agent.chat.indexes import message_index, vector_rows
from agent.chat.indexes.memory_model import is_memory, shared_key
from agent.chat.indexes.persona_index import PersonaIndex
from agent.chat.personas import ids, ownership, routing
from agent.chat.personas.model import COLLECTION
from agent.chat.watchers import ConversationWatcher, PersonaWatcher
from agent.documents.crdt.document import Document
from agent.documents.crdt.entries import Entry
from agent.documents.interface.jobs import Replica
from agent.documents.interface.routes import Extension
from agent.documents.interface.service import Rendered
from agent.documents.keys import DocumentKey

_decode_sections = Decoder(dict[str, dict[str, Raw]]).decode


def _exported_key(document: Rendered) -> DocumentKey:
    key = DocumentKey(document.collection, document.id)
    parts = ids.parse(document.id)
    if is_memory(key):
        return shared_key(parts.persona)
    if key.collection == COLLECTION and parts.section == ids.RELATIONSHIPS and parts.name:
        return DocumentKey(COLLECTION, parts.persona)
    return key


def _fold_personas(documents: list[Rendered]) -> list[Rendered]:
    """Present each persona of an export's page alike in every layout: its memories in `NAME/memories`, its relationships in `NAME`."""
    groups: dict[DocumentKey, list[Rendered]] = defaultdict(list)
    for document in documents:
        groups[_exported_key(document)].append(document)
    return [folded for key, parts in sorted(groups.items()) for folded in _folded(key, parts)]


def _folded(key: DocumentKey, parts: list[Rendered]) -> list[Rendered]:
    if all(part.id == key.id for part in parts):
        return parts
    value: dict[str, dict[str, Raw]] = defaultdict(dict)
    try:
        for part in parts:
            for section, items in _decode_sections(part.value or b"{}").items():
                value[section].update(items)
    except MsgspecError:  # written through the document API in another shape
        return parts
    return [Rendered(*key, encode(value), b"[]")]


class ChatExtension(Extension):
    watchers = MappingProxyType({"documents.get": PersonaWatcher, "conversations.changes": ConversationWatcher})
    indexes = MappingProxyType({COLLECTION: PersonaIndex})

    may_spread = staticmethod(routing.concerns_personas)
    home_of = staticmethod(routing.home_of)
    owns = staticmethod(ownership.owns)
    documents_of = staticmethod(ownership.persona_documents)
    share_of_namesake = staticmethod(ownership.share_of_namesake)
    arrange_export = staticmethod(_fold_personas)

    def drop_derived(self, replica: Replica, key: DocumentKey) -> bool:
        return key.collection == COLLECTION and (message_index.drop_some(replica, key) or vector_rows.drop_some(replica, key))

    def can_push(self, key: DocumentKey, document: Document, added: list[Entry]) -> bool:
        """What leaves a document of the first layout may only have moved to its user's partition."""
        if key.collection != COLLECTION:
            return True
        return ids.is_spread(key.id) and not branches.hides_any(document, added)
