"""Decides what a prompt may quote of a stored message: only what its author has said."""

from typing import Final

from agent.documents.crdt.entries import Entry
from agent.roleplay.chat.conversations import quoting
from agent.roleplay.chat.conversations.stored_message import merge_versions
from agent.roleplay.chat.personas.context_model import Passage
from agent.roleplay.chat.scoring.fingerprints import without_reasoning

FILE_LENGTH_MIN: Final = 100
TYPED_LENGTH_MAX: Final = 4000


def _may_have_document(text: str) -> bool:
    """Some clients put a file's text before a message, with only a blank line between. The file's last line break makes that two.

    The user may also have written all of it, so it stays in the message, and a quote only says that it may not be their own words.
    """
    text = text.strip()
    return text.rfind("\n\n\n") >= max(FILE_LENGTH_MIN, len(text) // 2) or text.rfind("\n\n") > TYPED_LENGTH_MAX


def passage_of(conversation: str, versions: list[Entry], *, on_other_branch: bool = False) -> Passage | None:
    """None for a tool's result or an instruction, which neither side has said, and for a message that is set aside."""
    message = merge_versions(versions)
    role = (message.payload or {}).get("role")
    if role in ("tool", "function", "system", "developer") or not isinstance(message.content, str):
        return None
    order = min([entry.stamp for entry in versions])
    is_users = conversation.startswith(f"{message.author}/")
    speech = quoting.speech_of(message.content, message.metadata or {})
    content = speech if is_users else without_reasoning(speech)
    if not content.strip():
        return None
    has_document = is_users and _may_have_document(content)
    name = message.author_name or ""
    return Passage(conversation, message.id, message.author, content, message.time, order, name, has_document, on_other_branch)
