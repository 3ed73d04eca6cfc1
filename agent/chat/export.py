"""Presents a persona in an export the same in every layout: its memories in `NAME/memories`, and its relationships in `NAME`."""

from collections import defaultdict

from msgspec import MsgspecError, Raw
from msgspec.json import Decoder, encode

from agent.chat.memories.memory_model import is_memory, shared_key
from agent.chat.personas import ids
from agent.chat.personas.model import COLLECTION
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


def fold_personas(documents: list[Rendered]) -> list[Rendered]:
    """`documents` are one page, with public IDs."""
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
