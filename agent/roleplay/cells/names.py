"""Tells which name a document belongs to, and finds the documents of a name."""

from collections.abc import Iterable
from typing import Final

from agent.documents.interface.jobs import Replica
from agent.documents.interface.scans import Reader, documents_of_subject, id_scans
from agent.documents.keys import FIRST_PUBLIC, PREFIXES, DocumentKey, is_spread, range_below
from agent.documents.replication.core.partitions import partition_of
from agent.roleplay.chat.characters.model import SHARED as CHARACTERS
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.personas.model import COLLECTION as PERSONAS

PERSONA_MARK: Final = "/@"
_TAGGED_BELOW: Final = (
    "SELECT DISTINCT document || '' FROM $entries WHERE subject >= ? AND subject < ? "
    "AND collection || '' = ? AND CASE WHEN {scope} THEN 1 END = 1"
)
"""The expressions leave the engine only the index of subjects. SQLite would otherwise read the whole partition."""
_LOGGED: Final = "SELECT DISTINCT document || '' FROM $changes WHERE {scope} AND subject = ? AND collection || '' = ?"


def name_in(identifier: str) -> str:
    """The first segment. IDs that start with a slash share the name `/`."""
    return identifier.partition("/")[0] or identifier[:1]


def has_prefix(identifier: str) -> bool:
    """Return whether an ID goes on after its first segment. Among names, only a detached chat's does."""
    return identifier.partition("/")[2] != ""


def chat_name(chat_id: str, persona: str) -> str:
    """Return the name that a chat gets when it is detached. Other personas may have chats with the same ID."""
    return f"{chat_id}{PERSONA_MARK}{persona}"


def without_persona(name: str) -> str:
    """Return the ID in a `chat_name`, and any other name as it is."""
    return name.rpartition(PERSONA_MARK)[0] or name


def key_of_chat(name: str) -> DocumentKey:
    """Return the stored key of the chat with this `chat_name`."""
    chat_id, _, persona = name.rpartition(PERSONA_MARK)
    return ids.conversation_key(persona, chat_id)


def has_names(collection: str) -> bool:
    """Whether the collection's documents can have a home."""
    return collection != CHARACTERS and not collection.startswith("_")


def name_of(key: DocumentKey, subject: str = "") -> str:
    """The name that a stored or public key belongs to. A memory belongs to its `subject`. Empty if every cell has such a document."""
    if key.collection != PERSONAS:
        return name_in(key.id) if has_names(key.collection) else ""
    _, section, rest = ids.parse(key.id)
    if section in (ids.CONVERSATIONS, ids.RELATIONSHIPS):
        return name_in(rest)
    return name_in(subject) if section == ids.MEMORIES else ""


def narrowest_name(key: DocumentKey) -> str:
    """Like `name_of`, but return the `chat_name` of a chat."""
    chat_id = ids.conversation_name(key)
    return chat_name(chat_id, ids.parse(key.id).persona) if chat_id else name_of(key)


def is_whole_name(key: DocumentKey) -> bool:
    """Return whether the ID has nothing after its name, as a random ID does."""
    if key.collection != PERSONAS:
        return name_in(key.id) == key.id
    _, section, rest = ids.parse(key.id)
    return section == ids.CONVERSATIONS and name_in(rest) == rest


def is_memory(key: DocumentKey) -> bool:
    return key.collection == PERSONAS and ids.parse(key.id).section == ids.MEMORIES


def is_shared(key: DocumentKey) -> bool:
    """Whether the stored key is that of a shared character or of lore, which the directory's cell copies to the others."""
    return key.collection == CHARACTERS or (is_memory(key) and not is_spread(key.id))


def stored_name(replica: Replica, key: DocumentKey, subject: str = "") -> str:
    """Like `name_of`, and reads a memory's subject unless it is given. Blocks."""
    if not subject and is_memory(key):
        subjects = (entry.subject for entry in replica.document(key).entries.values())
        subject = next((one for one in subjects if one >= FIRST_PUBLIC), "")
    return name_of(key, subject)


def documents_of(reader: Reader, name: str, collections: Iterable[str]) -> list[DocumentKey]:
    """The name's documents, including deleted ones and a prefix's detached chats. Blocks."""
    if has_prefix(name):
        key = key_of_chat(name)
        return [key] if id_scans.has_stored(reader, *key) else []
    segment = name.removesuffix("/")
    keys: set[DocumentKey] = set()
    for collection in filter(has_names, collections):
        if collection == PERSONAS:
            keys.update(_persona_documents(reader, name))
            continue
        if id_scans.has_stored(reader, collection, segment):
            keys.add(DocumentKey(collection, segment))
        keys.update(DocumentKey(collection, found) for found in id_scans.between(reader, collection, *range_below(segment)))
    return sorted(keys)


def logged_memories(reader: Reader, user: str) -> set[DocumentKey]:
    """Return the user's memories that the change log still has, including forgotten ones. Blocks."""
    keys = (DocumentKey(PERSONAS, document) for (document,) in reader.query(_LOGGED, user, PERSONAS))
    return {key for key in keys if is_memory(key) and is_spread(key.id)}


def _persona_documents(reader: Reader, name: str) -> list[DocumentKey]:
    segment = name.removesuffix("/")
    first = ids.conversation_id("", segment)
    _, end = range_below(first)
    found = id_scans.below_each_segment(reader, reader.engine, PERSONAS, first, end, prefix=PREFIXES[partition_of(name)])
    found += documents_of_subject(reader, PERSONAS, segment)
    found += [document for (document,) in reader.query(_TAGGED_BELOW, *range_below(segment), PERSONAS)]
    keys = [DocumentKey(PERSONAS, document) for document in found if is_spread(document)]
    return [key for key in keys if name_of(key, name) == name]
