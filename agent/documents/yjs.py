"""Follows a document of raw Yjs updates for in-process subscribers."""

from typing import Final

from agent.core.crdt.document import Document
from agent.core.crdt.entries import Entry, EntryId, Kind

FIELD: Final = ("yjs",)
UPDATE_BYTES_MAX: Final = 4 * 1024 * 1024


def stored_updates(document: Document) -> list[Entry]:
    return sorted(document.field(FIELD).entries(Kind.YJS), key=Entry.order)


class UpdateTracker:
    """Remembers which updates the subscribers hold. Used only on the storage thread."""

    def __init__(self) -> None:
        self._held: dict[EntryId, int] = {}
        self._own: set[Entry] = set()

    def mark_own(self, entry: Entry) -> None:
        """Do not echo this update. Its commit may still fail, so it does not count as held yet."""
        self._own.add(entry)

    def news(self, document: Document) -> list[bytes | None]:
        """The updates that subscribers lack, preceded by None if what they hold was deleted."""
        entries = stored_updates(document)
        held, self._held = self._held, {entry.id: entry.since for entry in entries}
        own, self._own = self._own, set()
        # Compaction preserves `since`, so its minimum rises only after a deletion.
        if held and (not entries or min(self._held.values()) > min(held.values())):
            return [None, *(entry.value for entry in entries)]
        return [entry.value for entry in entries if entry.id not in held and entry not in own]
