"""Reverses a write that a client has sent to two replicas, neither of which had the other's copy yet.

The earlier change counts. The replica that made the later one, the *repeat*, takes it back. Every replica also writes again what it had
written in between, if the repeat has removed that.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from msgspec.structs import replace

from agent.documents.crdt.document import Document
from agent.documents.crdt.editor import Editor
from agent.documents.crdt.entries import CUMULATIVE, Change, Entry, FieldPath, Kind
from agent.documents.stored_names import MarkerPath

_DELETIONS: Final = ((), MarkerPath.DELETING)
"""The paths of a document's tombstone, and of the marker that begins a deletion in steps."""


def _slot(entry: Entry) -> tuple[Kind, FieldPath, str]:
    return entry.kind, entry.path, entry.key


class Repeat(NamedTuple):
    first: Change
    again: Change

    def take_back(self, editor: Editor) -> None:
        """Remove the repeat's values. Those of the first change stand for them, unless a later write has replaced those."""
        originals = {_slot(entry): entry for entry in self.first.adds if entry.kind not in CUMULATIVE}
        for entry in self.again.adds:
            original = originals.get(_slot(entry))
            if original is None or entry.id not in editor.document.entries:
                continue
            editor.drop([entry])
            if entry.kind == Kind.LOG and entry.stamp <= original.stamp:
                editor.copy(original)  # of two edits of an event, another replica may have kept only the repeat's
        editor.undo(self.again.effects)

    def overwritten(self, document: Document, origin: str, changes: list[Change]) -> Iterator[Entry]:
        """Yield the entries of an origin's later writes that only the repeat has removed. `changes` is the document's log.

        A deletion in steps may have yet to remove them.
        """
        again = self.again
        if any(tombstone.stamp > again.stamp for path in _DELETIONS for tombstone in document.markers(path)):
            return
        deletion = next((entry for entry in again.adds if entry.path in _DELETIONS), None)
        has_steps = deletion is not None and deletion.path == MarkerPath.DELETING
        others = [change for change in changes if change.request != again.request]
        if has_steps:
            others = [change for change in others if change.origin != again.origin or change.stamp < again.stamp]
        removed_by_others = {entry_id for change in others for entry_id in change.removes}
        outdated = {entry.path for entry in again.adds if entry.path and entry.id not in document.entries}
        deleted_at = max((entry.stamp for change in others for entry in change.adds if entry.path in _DELETIONS), default=0)
        for change in others:
            if change.origin != origin or not max(self.first.stamp, deleted_at) < change.stamp < again.stamp:
                continue
            for entry in change.adds:
                is_lost = (has_steps or entry.id not in document.entries) and entry.kind != Kind.TOMBSTONE
                if not is_lost or entry.id in removed_by_others or entry.path in outdated:
                    continue
                is_replaced = any(other.id != entry.id for other in document.field(entry.path).entries(entry.kind, entry.key))
                if entry.kind not in CUMULATIVE and entry.id in again.removes and not has_steps:
                    yield entry
                elif deletion is not None and not is_replaced:
                    yield replace(entry, since=deletion.stamp)  # or the tombstone would cover it again
