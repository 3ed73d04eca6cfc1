"""Finds a subject's documents among the personas: those of the persona itself, and the conversations named `SUBJECT/…`.

A conversation carries a marker that puts it into the index of subjects.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from agent.documents.crdt.editor import Editor
from agent.documents.crdt.partial import Selection
from agent.documents.interface.jobs import Replica
from agent.documents.interface.scans import id_scans
from agent.documents.interface.subjects import Share
from agent.documents.keys import DocumentKey, persona_in
from agent.documents.stored_names import MODEL_USAGE, REFUSED_MESSAGES, REVOKED_API_KEYS, MarkerPath, SubjectPrefix
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.personas.model import COLLECTION, PRIVATE_CHARACTERS, SHARED_CHARACTERS
from agent.roleplay.chat.personas.stories import story_of

_OF_PERSONAS: Final = frozenset({COLLECTION, SHARED_CHARACTERS})
COLLECTIONS: Final = _OF_PERSONAS | {PRIVATE_CHARACTERS, MODEL_USAGE, REFUSED_MESSAGES, REVOKED_API_KEYS}
"""Chat names their documents itself, so even a number in an ID is a user's or a persona's."""
STORY_MARK: Final = b"story"
"""The marker's value in a story's chat."""


def index_subject(name: str) -> str:
    """The marker's subject, which no client can use."""
    return f"{SubjectPrefix.CHAT_OWNER}{name.partition('/')[0]}"


def indexing_conversation(key: DocumentKey, edit: Callable[[Editor], object], *, marks_story: bool = True) -> Callable[[Editor], object]:
    """Extend an edit of a document, so that a conversation `USER/…` gets its marker.

    A move sets `marks_story` only if the original had that mark.
    """
    conversation = ids.conversation_name(key)
    if "/" not in conversation or edit is Editor.delete:
        return edit
    return partial(_edit_and_mark, edit, conversation, marks_story)


def _edit_and_mark(edit: Callable[[Editor], object], conversation: str, marks_story: bool, editor: Editor) -> None:
    edit(editor)
    if editor.document.exists and not editor.document.markers(MarkerPath.CHAT_OWNER):
        value = STORY_MARK if marks_story and story_of(conversation) else b""
        editor.mark(MarkerPath.CHAT_OWNER, value, index_subject(conversation))


def has_story_mark(replica: Replica, key: DocumentKey) -> bool:
    """Tell whether a conversation is known to have begun as a story's."""
    if not story_of(ids.conversation_name(key)):
        return False
    replica.store.prefetch([key], Selection())
    markers = replica.inspect(key, lambda document: document.markers(MarkerPath.CHAT_OWNER))
    return any(marker.value == STORY_MARK for marker in markers)


def owns(subject: str, key: DocumentKey) -> bool:
    """Whether the subject owns the whole document."""
    if key.collection not in COLLECTIONS:
        return False
    if persona := persona_in(subject):
        return _is_personas(persona, key)
    public_key = DocumentKey(key.collection, ids.public(key.id))
    return public_key.is_named_for(subject) or ids.conversation_name(key).startswith(f"{subject}/")


def _is_personas(persona: str, key: DocumentKey) -> bool:
    return key.collection in _OF_PERSONAS and ids.parse(key.id).persona == persona


def documents_of_persona(replica: Replica, persona: str) -> list[DocumentKey]:
    """All of a persona's documents in this partition, including its chats with every user."""
    keys = []
    for collection in replica.clocks.keys() & _OF_PERSONAS:
        for name in (persona, ids.PREFIXES[replica.partition] + persona):
            keys += [DocumentKey(collection, one) for one in id_scans.between(replica, collection, *ids.range_below(name))]
            if id_scans.has_stored(replica, collection, name):
                keys.append(DocumentKey(collection, name))
    return [key for key in keys if _is_personas(persona, key)]


def share_of_namesake(user: str, key: DocumentKey) -> Share | None:
    """A user's part of a document of the persona with the same name. In others' chats, that name's messages are the persona's."""
    if not _is_personas(user, key):
        return None
    if conversation := ids.conversation_name(key):
        return Share.WHOLE if conversation.startswith(f"{user}/") else Share.NOTHING
    return Share.TAGGED


def persona_documents(replica: Replica, subject: str) -> list[str]:
    """The stored IDs among which are those that the subject `owns`, although they do not start with its name."""
    name = ids.PREFIXES[replica.partition] + subject
    names = id_scans.between(replica, COLLECTION, *ids.range_below(name))
    if "/" in subject and id_scans.has_stored(replica, COLLECTION, name):  # it names one document
        names.append(name)
    if replica.partition == ids.home_partition(subject):
        names += id_scans.with_marker(replica, index_subject(subject))
    return names
