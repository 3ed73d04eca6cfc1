"""Lets prompts quote a branch that is not selected, if a chat client shows it as a chat of its own. The metadata names such branches."""

from typing import Final

from agent.chat.conversations import branches
from agent.chat.conversations import conversation_model as conversation
from agent.core.crdt.document import Document
from agent.core.crdt.entries import Entry

KEY: Final = "recalled_branches"
_PREFIX: Final = "branch:"


def as_patch(stamps: dict[str, int]) -> dict[str, object]:
    """A merge patch for the metadata. Each branch counts up to its stamp, and 0 removes it."""
    return {KEY: {_PREFIX + branch: f"{stamp:016x}" if stamp else None for branch, stamp in stamps.items()}}


def includes(document: Document, entries: list[Entry]) -> bool:
    metadata = conversation.metadata(document)
    named = metadata.get(KEY) if isinstance(metadata, dict) else None
    first = min(entries, key=Entry.order)
    end = named.get(_PREFIX + branches.branch_of(first)) if isinstance(named, dict) else None
    return isinstance(end, str) and f"{first.stamp:016x}" <= end
