"""Decides what a prompt may quote of a stored message: only what its author has said."""

from agent.chat.conversations.stored_message import merge_versions
from agent.chat.search.context_model import Passage
from agent.chat.search.fingerprints import without_reasoning
from agent.core.crdt.entries import Entry


def passage_of(conversation: str, versions: list[Entry]) -> Passage | None:
    """None for a tool's result or an instruction, which neither side has said, and for a message that is set aside."""
    message = merge_versions(versions)
    role = (message.payload or {}).get("role")
    if role in ("tool", "function", "system", "developer") or not isinstance(message.content, str):
        return None
    order = min(entry.stamp for entry in versions)
    is_users = conversation.startswith(f"{message.author}/")
    content = message.content if is_users else without_reasoning(message.content)
    if not content.strip():
        return None
    return Passage(conversation, message.id, message.author, content, message.time, order, message.author_name or "")
