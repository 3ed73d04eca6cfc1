"""The small changes that an owner sends to their watchers in full, so that those need not read the document again."""

from typing import Final

from msgspec import Struct

from agent.documents.crdt.document import Document
from agent.documents.crdt.entries import Change, Entry, EntryId, Kind
from agent.documents.stored_names import MarkerPath

EDIT_BYTES_MAX: Final = 64 * 1024


class Edit(Struct, frozen=True, array_like=True, gc=False):
    """A change that only appends Yjs updates, or only appends, replaces and removes events that readers see."""

    origin: str
    sequence: int
    added: list[Entry]
    removed_events: list[str]
    replaced: int = 0
    """How many entries the added events have replaced."""


def edit_of(change: Change, document: Document, added: list[Entry], removed: list[EntryId]) -> Edit | None:
    """Make a change into an edit that watchers can show without a read.

    None unless the change alone tells what became of everything that it touched. `document` is the result of applying it.
    """
    removed_events = change.removed_events or []
    is_applied_in_full = len(added) == len(change.adds) and len(removed) == len(change.removes)
    removes_only_events = len(removed) == len(removed_events)
    if not is_applied_in_full or not removes_only_events or not (added or removed):
        return None
    if removed_events:
        added = [entry for entry in added if entry.path != MarkerPath.CHAT_DELETED_MESSAGES]
    size = 0
    for entry in added:
        size += len(entry.value)
        if size > EDIT_BYTES_MAX or not _stands_alone(entry, document):
            return None
    if not removed_events:
        return Edit(change.origin, change.sequence, added, [])
    replaced = {entry.key for entry in added}
    deleted = [key for key in removed_events if key not in replaced]
    if any(_has_event(document, key) for key in deleted):
        return None  # a concurrent version survives
    return Edit(change.origin, change.sequence, added, deleted, len(removed_events) - len(deleted))


def _stands_alone(entry: Entry, document: Document) -> bool:
    """Whether the entry is a Yjs update, or an event without a concurrent version."""
    if entry.kind == Kind.LOG:
        return not document.duplicate_events or len(document.field(entry.path).entries(Kind.LOG, entry.key)) <= 1
    return entry.kind == Kind.YJS


def _has_event(document: Document, key: str) -> bool:
    return any(document.field(log).entries(Kind.LOG, key) for log in document.event_counts)
