"""Records the branches that no version leads to any more. `pruning.py` then deletes their messages, a few at a time."""

from typing import Final

import msgspec
from msgspec import Struct

from agent.documents.crdt.document import Document
from agent.documents.crdt.editor import Editor
from agent.documents.crdt.entries import Entry
from agent.documents.stored_names import MarkerPath
from agent.roleplay.chat.conversations import branches
from agent.roleplay.chat.conversations.stored_message import Alternative

MARKER: Final = MarkerPath.CHAT_DELETED_BRANCHES


class DeletedBranches(Struct, frozen=True, array_like=True):
    """The messages of these branches between two stamps, both included, have yet to be deleted."""

    names: frozenset[str]
    start: int
    end: int
    fork: int = 0
    """The stamp of the message whose versions led to them. 0 after the first step."""


decode: Final = msgspec.msgpack.Decoder(DeletedBranches).decode


def names_after(message: Entry, versions: list[Alternative]) -> set[str]:
    return {fork.branch for version in versions for fork in branches.continuation_of(message, version)}


def shown_after(document: Document, stamp: int) -> set[str]:
    path = branches.selected_path(document)
    return {branches.branch_at(path, stamp + 1), *(fork.branch for fork in path if fork.after > stamp)}


def record(editor: Editor, message: Entry, deleted: list[Alternative], kept: list[Alternative]) -> None:
    """After concurrent selections, two versions may lead to one branch. It stays while either does, or while it is shown."""
    in_use = names_after(message, kept) | shown_after(editor.document, message.stamp)
    names = names_after(message, deleted) - in_use
    if names:
        start = max(message.stamp + 1, min(map(branches.created_at, names)))
        store(editor, DeletedBranches(frozenset(names), start, editor.stamp, message.stamp))


def store(editor: Editor, deleted: DeletedBranches) -> None:
    editor.mark(MARKER, msgspec.msgpack.encode(deleted))


def begun_by(added: list[Entry]) -> list[DeletedBranches]:
    recorded = [decode(entry.value) for entry in added if entry.path == MARKER]
    return [deleted for deleted in recorded if deleted.fork]


def pending(document: Document) -> list[Entry]:
    return document.markers(MARKER)
