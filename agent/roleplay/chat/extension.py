"""What the document store must know of personas and conversations."""

from collections import defaultdict
from types import MappingProxyType

from msgspec import MsgspecError, Raw
from msgspec.json import Decoder, encode

from agent.documents.crdt.document import Document
from agent.documents.crdt.entries import Entry
from agent.documents.interface.jobs import Replica
from agent.documents.interface.routes import Extension
from agent.documents.interface.service import Rendered
from agent.documents.keys import DocumentKey, persona_in
from agent.documents.text_index import log_index
from agent.roleplay.chat.conversations import branches
from agent.roleplay.chat.indexes import vector_rows
from agent.roleplay.chat.indexes.memory_model import is_memory, section_key
from agent.roleplay.chat.indexes.persona_index import PersonaIndex
from agent.roleplay.chat.personas import ids, ownership
from agent.roleplay.chat.personas.model import COLLECTION

_decode_sections = Decoder(dict[str, dict[str, Raw]]).decode


def _exported_key(document: Rendered) -> DocumentKey:
    key = DocumentKey(document.collection, document.id)
    parts = ids.parse(document.id)
    if is_memory(key):
        return section_key(parts.persona)
    if key.collection == COLLECTION and parts.section == ids.RELATIONSHIPS and parts.name:
        return DocumentKey(COLLECTION, parts.persona)
    return key


def _fold_personas(documents: list[Rendered]) -> list[Rendered]:
    """Present each persona of an export's page as two documents: its memories in `NAME/memories`, its relationships in `NAME`."""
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
    indexes = MappingProxyType({COLLECTION: PersonaIndex})
    collections = ownership.COLLECTIONS

    owns = staticmethod(ownership.owns)
    share_of_namesake = staticmethod(ownership.share_of_namesake)
    arrange_export = staticmethod(_fold_personas)

    def documents_of(self, replica: Replica, subject: str) -> list[DocumentKey]:
        if persona := persona_in(subject):
            return ownership.documents_of_persona(replica, persona)
        if COLLECTION not in replica.clocks:
            return []
        keys = {DocumentKey(COLLECTION, name) for name in self.candidates(replica, subject)}
        return [key for key in keys if ownership.owns(subject, key)]

    def candidates(self, replica: Replica, user: str) -> list[str]:
        """Return the IDs among which are those of the user's documents."""
        return ownership.persona_documents(replica, user)

    def drop_derived(self, replica: Replica, key: DocumentKey) -> bool:
        return key.collection == COLLECTION and (log_index.drop_some(replica, key) or vector_rows.drop_some(replica, key))

    def can_push(self, key: DocumentKey, document: Document, added: list[Entry]) -> bool:
        return key.collection != COLLECTION or not branches.hides_any(document, added)
