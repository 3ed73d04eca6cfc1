"""The small changes that an owner sends to their watchers in full, so that those need not read the document again."""

from typing import Final

from msgspec import Struct

from agent.core.crdt.document import Document
from agent.core.crdt.entries import Change, Entry, EntryId, Kind

EDIT_BYTES_MAX: Final = 64 * 1024
BRANCH_MARKER: Final = ("", "branch")
"""Readers of a conversation with this marker see only some of its events."""


class Edit(Struct, frozen=True, array_like=True, gc=False):
    """A change that only appends Yjs updates, or only appends, replaces and removes events."""

    origin: str
    sequence: int
    added: list[Entry]
    removed_events: list[str]


def edit_of(change: Change, document: Document, added: list[Entry], removed: list[EntryId]) -> Edit | None:
    """None unless the change alone tells what became of everything that it touched. `document` is the result of applying it."""
    removed_events = change.removed_events or []
    if len(added) != len(change.adds) or not len(removed) == len(change.removes) == len(removed_events) or not (added or removed):
        return None
    if document.markers(BRANCH_MARKER):
        return None
    size = 0
    for entry in added:
        size += len(entry.value)
        if entry.kind == Kind.LOG:
            has_concurrent_version = len(document.field(entry.path).entries(Kind.LOG, entry.key)) > 1
            if has_concurrent_version:
                return None
        elif entry.kind != Kind.YJS:
            return None
    if size > EDIT_BYTES_MAX:
        return None
    replaced = {entry.key for entry in added}
    deleted = [key for key in removed_events if key not in replaced]
    if deleted and any(document.field(log).entries(Kind.LOG, key) for log in document.event_counts for key in deleted):
        return None  # a concurrent version survives
    return Edit(change.origin, change.sequence, added, deleted)
