"""Lets prompts quote a branch that is not selected, if a chat client shows it as a chat of its own. The metadata names such branches."""

from typing import Final

from agent.documents.crdt.document import Document
from agent.documents.crdt.entries import Entry
from agent.roleplay.chat.conversations import branches
from agent.roleplay.chat.conversations import conversation_model as conversation

KEY: Final = "recalled_branches"
_PREFIX: Final = "branch:"
Transcripts = dict[str, dict[str, int]]
"""By the branch on which a client's transcript ends: the branches that it follows, each with the stamp of its last message there."""


def as_patch(transcripts: Transcripts) -> dict[str, object]:
    """A merge patch for the metadata. A transcript without branches is removed."""
    return {KEY: {_PREFIX + name: _encode(stamps) or None for name, stamps in transcripts.items()}}


def _encode(stamps: dict[str, int]) -> str:
    return " ".join(f"{stamp:016x}:{branch}" for branch, stamp in stamps.items())


def includes(document: Document, entries: list[Entry]) -> bool:
    metadata = conversation.metadata(document)
    named = metadata.get(KEY) if isinstance(metadata, dict) else None
    if not isinstance(named, dict):
        return False
    first = min(entries, key=Entry.order)
    own_branch = branches.branch_of(first)
    ends = (end.partition(":") for transcript in named.values() for end in str(transcript).split())
    return any(branch == own_branch and f"{first.stamp:016x}" <= stamp for stamp, _, branch in ends)
