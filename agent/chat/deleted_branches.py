"""Records the branches that no version leads to any more. `pruning.py` then deletes their messages, a few at a time."""

from typing import Final

import msgspec
from msgspec import Struct

from agent.chat import branches
from agent.chat.stored_message import Alternative
from agent.core.crdt.document import Document
from agent.core.crdt.editor import Editor
from agent.core.crdt.entries import Entry
from agent.core.stored_names import MarkerPath

MARKER: Final = MarkerPath.CHAT_DELETED_BRANCHES


class DeletedBranches(Struct, frozen=True, array_like=True):
    """The messages of these branches between two stamps, both included, have yet to be deleted."""

    names: frozenset[str]
    start: int
    end: int


decode: Final = msgspec.msgpack.Decoder(DeletedBranches).decode


def names_after(message: Entry, versions: list[Alternative]) -> set[str]:
    return {fork.branch for version in versions for fork in branches.continuation_of(message, version)}


def record(editor: Editor, message: Entry, deleted: list[Alternative], kept: list[Alternative]) -> None:
    """After concurrent selections, two versions may lead to one branch. It stays while either does, or while it is shown."""
    path = branches.selected_path(editor.document)
    shown = {branches.branch_at(path, message.stamp + 1), *(fork.branch for fork in path if fork.after > message.stamp)}
    if names := names_after(message, deleted) - names_after(message, kept) - shown:
        start = max(message.stamp + 1, min(map(branches.created_at, names)))
        store(editor, DeletedBranches(frozenset(names), start, editor.stamp))


def store(editor: Editor, deleted: DeletedBranches) -> None:
    editor.mark(MARKER, msgspec.msgpack.encode(deleted))


def pending(document: Document) -> list[Entry]:
    return document.markers(MARKER)
