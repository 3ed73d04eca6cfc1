"""Documents whose event logs stay in storage, so that an append costs the same whatever the length of the history."""

import heapq
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

from agent.documents.crdt.document import Document
from agent.documents.crdt.entries import Change, Duplicate, Entry, EntryId, FieldPath, Kind, Summary

DUPLICATES_MAX: Final = 100


class IncompleteError(Exception):
    """The operation needs events that were not loaded. It has changed nothing, and can be repeated on the whole document."""


@dataclass(slots=True)
class EventRange:
    keys: set[str] = field(default_factory=set)
    oldest: int = 0
    newest: int = 0


class Selection:
    """The events to load besides a document's other entries."""

    __slots__ = ("duplicates", "ids", "logs")

    def __init__(self) -> None:
        self.logs: dict[FieldPath, EventRange] = {}
        self.ids: set[EntryId] = set()
        self.duplicates: list[Duplicate] = []

    def add(self, path: FieldPath, *, keys: Iterable[str | None] = (), oldest: int = 0, newest: int = 0) -> Selection:
        events = self.logs.get(path) or self.logs.setdefault(path, EventRange())
        events.keys.update(filter(None, keys))
        events.oldest += oldest
        events.newest = max(events.newest, newest)
        return self

    @property
    def size(self) -> int:
        """How many events it asks for."""
        return len(self.ids) + sum(len(events.keys) + events.oldest + events.newest for events in self.logs.values())

    def include(self, other: Selection) -> None:
        self.ids |= other.ids
        for path, events in other.logs.items():
            self.add(path, keys=events.keys, oldest=events.oldest, newest=events.newest)

    def with_duplicates(self, duplicates: list[Duplicate]) -> Selection:
        wider = Selection()
        wider.include(self)
        wider.duplicates = duplicates
        for duplicate in duplicates:
            wider.add(duplicate.path, keys=[duplicate.key])
        return wider

    def newest_rows(self, path: FieldPath) -> int:
        """How many entries at the end of a log hold its `newest` events for certain."""
        newest = self.logs[path].newest
        return newest + sum(duplicate.versions for duplicate in self.duplicates) if newest else 0

    @classmethod
    def of_change(cls, change: Change) -> Selection | None:
        """What applying the change needs. None: the whole document."""
        selection = cls()
        selection.ids.update(change.removes)
        for entry in change.adds:
            if not entry.path:
                return None
            if _has_own_id(entry):
                selection.add(entry.path, keys=[entry.key])
        return selection


def _has_own_id(entry: Entry) -> bool:
    """Whether the entry is an event's tombstone, or an event whose ID the application chose. The log may hold other versions of both."""
    if entry.kind == Kind.TOMBSTONE:
        return bool(entry.key)
    return entry.kind == Kind.LOG and entry.key != "{}.{}.{}".format(*entry.id)


class PartialDocument(Document):
    """Use its methods to reach events: its fields hold only the loaded ones. `size` and `event_counts` cover the whole document."""

    def __init__(self, entries: Iterable[Entry], summary: Summary, selection: Selection) -> None:
        super().__init__(entries)
        self.selection = selection
        self.hidden = {path: hidden for path, count in summary.event_counts if (hidden := count - self.event_counts.get(path, 0))}
        self._oldest_end: dict[FieldPath, Entry] = {}
        self._newest_start: dict[FieldPath, Entry] = {}
        """Hidden events lie between these two."""
        for path in self.hidden:
            branch = self._branch(path)
            if oldest := heapq.nsmallest(self._range(path).oldest, branch[-1].events(), Entry.order):
                self._oldest_end[path] = oldest[-1]
            if newest := super().latest_events(path, self._range(path).newest):
                self._newest_start[path] = newest[0]
            branch[-1].declare_log()
            self._reindex(path, branch)
        self.size, self.stamp, self.event_counts = summary.size, summary.stamp, dict(summary.event_counts)

    def _range(self, path: FieldPath) -> EventRange:
        return self.selection.logs.get(path) or EventRange()

    def covers(self, selection: Selection) -> bool:
        """Whether it can stand in for a new load with this selection, even after it has been changed."""
        if has_duplicates(self) or not selection.ids <= self.selection.ids:
            return False
        for path, wanted in selection.logs.items():
            loaded = self._range(path)
            if wanted.oldest or wanted.newest > loaded.newest or not wanted.keys <= loaded.keys:
                return False
            try:
                self.latest_events(path, wanted.newest)
            except IncompleteError:
                return False
        return True

    def entries_below(self, path: FieldPath) -> list[Entry]:
        if any(log[: len(path)] == path for log in self.hidden):
            raise IncompleteError
        return super().entries_below(path)

    def find_event(self, path: FieldPath, key: str) -> list[Entry]:
        found = super().find_event(path, key)
        if not found and path in self.hidden and key not in self._range(path).keys:
            raise IncompleteError
        return found

    def latest_events(self, path: FieldPath, count: int) -> list[Entry]:
        found, start = super().latest_events(path, count), self._newest_start.get(path)
        if count and path in self.hidden and (start is None or len(found) < count or found[0].order() < start.order()):
            raise IncompleteError
        return found

    def excess_events(self, path: FieldPath, keep: int) -> list[Entry]:
        if path not in self.hidden:
            return super().excess_events(path, keep)
        excess = self.event_counts[path] - keep
        if excess <= 0:
            return []
        found, end = heapq.nsmallest(excess, self.field(path).events(), Entry.order), self._oldest_end.get(path)
        if end is None or len(found) < excess or found[-1].order() > end.order() or has_duplicates(self):
            raise IncompleteError
        return found

    def applies_verbatim(self, adds: Iterable[Entry]) -> bool:
        return False  # `apply` may need further events

    def apply(self, adds: Iterable[Entry], removes: Iterable[EntryId]) -> tuple[list[Entry], list[EntryId]]:
        adds, removes = list(adds), list(removes)
        if any(entry_id not in self.entries and entry_id not in self.selection.ids for entry_id in removes):
            raise IncompleteError
        for entry in adds:
            if not entry.path:
                raise IncompleteError
            if _has_own_id(entry):
                self.find_event(entry.path, entry.key)
        return super().apply(adds, removes)


def has_duplicates(document: Document) -> bool:
    return document.duplicate_events > 0


def duplicates_of(document: Document) -> list[Duplicate]:
    """A partial document has loaded all of them."""
    if not has_duplicates(document):
        return []
    logs = ((path, document.field(path).slots[Kind.LOG]) for path in document.event_counts)
    return [Duplicate(path, key, len(slot)) for path, slots in logs for key, slot in slots.items() if len(slot) > 1]


def surplus(document: Document, path: FieldPath) -> int:
    """How many more entries than events a log has."""
    return sum(duplicate.versions - 1 for duplicate in duplicates_of(document) if duplicate.path == path)


def events_of_rows(document: Document, rows: list[Entry]) -> list[list[Entry]]:
    """Turn stored entries of a log into events, each with all its versions and at the place of its first."""
    events = []
    for row in rows:
        versions = document.field(row.path).entries(Kind.LOG, row.key)
        if len(versions) <= 1:
            events.append([row])
        elif min(versions, key=Entry.order).id == row.id:
            events.append(versions)
    return events


def summarize(document: Document) -> Summary:
    duplicates = duplicates_of(document)
    listed = duplicates if len(duplicates) <= DUPLICATES_MAX else []
    return Summary(document.size, document.stamp, list(document.event_counts.items()), bool(duplicates), listed)
