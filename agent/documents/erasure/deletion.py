"""Deletes a document with a long log in small changes, so that other requests run in between. All calls block.

The first change adds a marker. From then on readers see no document, and writers wait. Each replica that has the marker removes the
events from before it, and finally replaces it by a tombstone with the same stamp. The result is that of one deletion at that time.
"""

from functools import partial
from itertools import islice
from typing import Final

from msgspec.structs import replace

from agent.documents import damage
from agent.documents.crdt.document import Document
from agent.documents.crdt.editor import Editor
from agent.documents.crdt.entries import Change, Entry, Kind
from agent.documents.crdt.partial import Selection
from agent.documents.keys import DocumentKey
from agent.documents.replica import Replica, Write
from agent.documents.stored_names import MarkerPath, SubjectPrefix

STEP_EVENTS: Final = 128
STEP_BYTES: Final = 512 * 1024


def events_per_step(document: Document) -> int:
    """How many of its events one step may load, judging by their average size."""
    events = sum(document.event_counts.values())
    fitting = STEP_BYTES * events // max(document.size, 1)
    return max(1, min(STEP_EVENTS, fitting))


def needs_steps(replica: Replica, document: Document) -> bool:
    return replica.can_load_in_parts(document) and sum(document.event_counts.values()) > events_per_step(document)


def delete(replica: Replica, key: DocumentKey, write: Write) -> Change:
    """Carry out a write whose edit is `Editor.delete`."""
    try:
        return _begin(replica, key, write)
    except damage.DAMAGE:
        with damage.left_out(replica, key) as rows:
            change = _begin(replica, key, write)
            damage.delete(replica, key, damage.removed_by(change, rows))
        return change


def _begin(replica: Replica, key: DocumentKey, write: Write) -> Change:
    document = replica.load(key)
    if not needs_steps(replica, document) and not document.is_being_deleted:
        return replica.write(key, write)
    count = load_oldest(replica, key)

    def begin(editor: Editor) -> None:
        editor.expire_at(None)
        editor.drop(_events_before(editor.document, editor.stamp, count))  # a full disk admits only changes that shrink the document
        editor.drop(editor.document.markers(MarkerPath.DELETING))
        editor.mark(MarkerPath.DELETING, b"", SubjectPrefix.DELETING)

    return replica.write(key, write._replace(edit=begin))


def step(replica: Replica, key: DocumentKey) -> None:
    """Continue with a document that has the marker."""
    try:
        _continue(replica, key)
    except damage.DAMAGE:
        with damage.left_out(replica, key) as rows:
            damage.delete(replica, key, rows)
            _continue(replica, key)


def drop_derived(replica: Replica, key: DocumentKey) -> bool:
    """A step that precedes the removal of a long document's events. Returns whether it has found work."""
    return any(extension.drop_derived(replica, key) for extension in replica.store.extensions)


def _continue(replica: Replica, key: DocumentKey) -> None:
    if drop_derived(replica, key):
        return
    count = load_oldest(replica, key)
    document = replica.load(key)
    marker = max(document.markers(MarkerPath.DELETING), key=Entry.order)
    events = _events_before(document, marker.stamp, count) if needs_steps(replica, document) else []
    if events:
        replica.write(key, Write(partial(Editor.drop, entries=events)))
    else:
        replica.write(key, Write(partial(_finish, marker=marker)))


def _finish(editor: Editor, marker: Entry) -> None:
    editor.document.entries_below(())  # applying a tombstone needs all that remain
    editor.drop(editor.document.markers(MarkerPath.DELETING))
    editor.copy(replace(marker, path=(), since=marker.stamp, subject=""))


def load_oldest(replica: Replica, key: DocumentKey) -> int:
    """Load one step's events of the longest log. Returns how many that is."""
    document = replica.load(key)
    count = events_per_step(document)
    if document.event_counts:
        longest = max(document.event_counts, key=document.event_counts.__getitem__)
        replica.load(key, Selection().add(longest, oldest=count))
    return count


def _events_before(document: Document, stamp: int, count: int) -> list[Entry]:
    events = (entry for entry in document.entries.values() if entry.kind == Kind.LOG and entry.since < stamp)
    return list(islice(events, count))
