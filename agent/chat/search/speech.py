"""Decides what a prompt may quote of a stored message: only what its author has said."""

from agent.chat.conversations.stored_message import merge_versions
from agent.chat.search.context_model import Passage
from agent.chat.search.fingerprints import without_reasoning
from agent.core.crdt.entries import Entry


def passage_of(conversation: str, versions: list[Entry]) -> Passage | None:
    """None for a tool's result or an instruction, which neither side has said."""
    message = merge_versions(versions)
    role = (message.payload or {}).get("role")
    if role in ("tool", "function", "system", "developer") or not isinstance(message.content, str):
        return None
    order = min(entry.stamp for entry in versions)
    return Passage(conversation, message.id, message.author, without_reasoning(message.content), message.time, order)
