"""A document is a set of entries, indexed as a tree of fields.

Changes that arrive in any causal order give the same set. So does joining the states of two replicas.
"""

import heapq
from collections.abc import Collection, Iterable, Iterator
from typing import Final

from agent.core.clocks.vector import Vector
from agent.documents.crdt import expiry
from agent.documents.crdt.entries import CUMULATIVE, Entry, EntryId, FieldPath, Kind
from agent.documents.stored_names import MarkerPath

EMPTY_MARKER: Final = "empty"
"""The key of a register beside the time to live, which makes a document exist without fields."""


class Field:
    """A node of the tree. It has either children or entries of one kind, unless concurrent writes disagreed about its type."""

    __slots__ = ("children", "slots")

    def __init__(self) -> None:
        self.children: dict[str, Field] = {}
        self.slots: dict[Kind, dict[str, dict[EntryId, Entry]]] = {}

    def entries(self, kind: Kind, key: str | None = None) -> list[Entry]:
        slots = self.slots.get(kind, {})
        if key is not None:
            return list(slots.get(key, {}).values())
        return [entry for slot in slots.values() for entry in slot.values()]

    def walk(self) -> Iterator[Entry]:
        """The entries of this field and all fields below it."""
        for kind in self.slots:
            yield from self.entries(kind)
        for child in self.children.values():
            yield from child.walk()

    def events(self) -> Iterator[Entry]:
        """A log's events, unordered. Of events with one ID, the earliest counts, since it precedes the replies to all of them."""
        return (min(slot.values(), key=Entry.order) for slot in self.slots.get(Kind.LOG, {}).values() if slot)

    def has_conflict(self) -> bool:
        if not self.slots:
            return False
        if len(self.slots) + bool(self.children) > 1:
            return True
        return Kind.MULTI_VALUE in self.slots and len({entry.value for entry in self.entries(Kind.MULTI_VALUE)}) > 1


class Document:
    def __init__(self, entries: Iterable[Entry] = ()) -> None:
        self.entries: dict[EntryId, Entry] = {}
        self.root = Field()
        self.size = 0
        self.stamp = 0
        """No entry has a later stamp."""
        self.event_counts: dict[FieldPath, int] = {}
        """The number of entries in each log."""
        self.duplicate_events = 0
        """How many of the logs' entries are further versions of an event."""
        self.expiries: dict[EntryId, Entry] = {}
        """Several after concurrent writes; the latest write counts."""
        self.empty_markers: dict[EntryId, Entry] = {}
        self.conflicts: set[FieldPath] = set()
        self._tombstones: dict[FieldPath, dict[EntryId, Entry]] = {}
        for entry in entries:
            self.insert(entry)

    @property
    def exists(self) -> bool:
        return bool(self.root.children or self.empty_markers)

    @property
    def deletion(self) -> Entry | None:
        """The tombstone of a deleted document. None if it has content again, or was never deleted."""
        if self.exists or () not in self._tombstones:
            return None
        return max(self._tombstones[()].values(), key=Entry.order)

    @property
    def deletion_stamp(self) -> int:
        """The stamp of its last deletion, even if it has content again. 0 if there was none, or only an expiry."""
        return max((entry.stamp for entry in self.markers(()) if entry.value != expiry.EXPIRED), default=0)

    @property
    def is_being_deleted(self) -> bool:
        """Whether it has been deleted, and its events are still being removed."""
        return MarkerPath.DELETING in self._tombstones

    @property
    def expires_at(self) -> float | None:
        return expiry.time_of(max(self.expiries.values(), key=Entry.order)) if self.expiries else None

    def has_expired(self, now: float) -> bool:
        return (expires_at := self.expires_at) is not None and expires_at <= now

    def field(self, path: FieldPath) -> Field:
        """The field at `path`, or a detached empty one."""
        field = self.root
        for name in path:
            if name not in field.children:
                return Field()
            field = field.children[name]
        return field

    def markers(self, path: FieldPath) -> list[Entry]:
        """The entries that `Editor.mark` has added at this path."""
        found = self._tombstones.get(path)
        return list(found.values()) if found else []

    def entries_below(self, path: FieldPath) -> list[Entry]:
        return list(self.field(path).walk())

    def find_event(self, path: FieldPath, key: str) -> list[Entry]:
        """The entries of the event with this ID."""
        return self.field(path).entries(Kind.LOG, key)

    def latest_events(self, path: FieldPath, count: int) -> list[Entry]:
        """The end of a log, oldest first."""
        return heapq.nlargest(count, self.field(path).events(), Entry.order)[::-1]

    def excess_events(self, path: FieldPath, keep: int) -> list[Entry]:
        """The events before the last `keep`."""
        field = self.field(path)
        excess = len(field.slots.get(Kind.LOG, ())) - keep
        return heapq.nsmallest(excess, field.events(), Entry.order) if excess > 0 else []

    def apply(self, adds: Iterable[Entry], removes: Iterable[EntryId]) -> tuple[list[Entry], list[EntryId]]:
        """Apply a change exactly once. Returns the entries to store, and the entries to delete after that."""
        added = []
        removed = [entry_id for entry_id in removes if self.discard(entry_id)]
        for entry in adds:
            if self._is_deleted(entry):
                continue
            self.insert(entry)
            added.append(entry)
            if entry.kind == Kind.TOMBSTONE:
                below = [*self.field(entry.path).walk(), *self._tombstones[entry.path].values()] if entry.path else [*self.entries.values()]
                removed += [old.id for old in below if self._is_superseded(old, entry) and self.discard(old.id)]
        return added, removed

    def applies_verbatim(self, adds: Iterable[Entry]) -> bool:
        """Whether `apply` would only insert these entries: none is a tombstone, or covered by one."""
        for entry in adds:  # noqa: SIM110 (a generator costs twice as much)
            if entry.kind == Kind.TOMBSTONE or self._is_deleted(entry):
                return False
        return True

    def join(
        self, seen: Vector, their_entries: Iterable[Entry], their_ids: Collection[EntryId], their_seen: Vector
    ) -> tuple[list[Entry], list[EntryId]]:
        """Merge another replica's state. An entry that one side has seen but no longer holds was removed there, and stays removed."""
        adds = [entry for entry in their_entries if entry.id[1] > seen.get(entry.id[0], 0)]
        removes = [own for own in self.entries if own not in their_ids and own[1] <= their_seen.get(own[0], 0)]
        return self.apply(adds, removes)

    def insert(self, entry: Entry) -> None:
        self.entries[entry.id] = entry
        self.size += entry.size()
        self.stamp = max(self.stamp, entry.stamp)
        if entry.kind == Kind.LOG:
            self.event_counts[entry.path] = self.event_counts.get(entry.path, 0) + 1
        if entry.kind == Kind.TOMBSTONE:
            self._tombstones.setdefault(entry.path, {})[entry.id] = entry
            return
        if entry.path == expiry.PATH:
            (self.empty_markers if entry.key == EMPTY_MARKER else self.expiries)[entry.id] = entry
            return
        branch = self._branch(entry.path)
        slot = branch[-1].slots.setdefault(entry.kind, {}).setdefault(entry.key, {})
        if slot and entry.kind == Kind.LOG:
            self.duplicate_events += 1
        slot[entry.id] = entry
        self._reindex(entry.path, branch)

    def discard(self, entry_id: EntryId) -> bool:
        entry = self.entries.pop(entry_id, None)
        if entry is None:
            return False
        self.size -= entry.size()
        if entry.kind == Kind.LOG:
            self.event_counts[entry.path] -= 1
            if not self.event_counts[entry.path]:
                del self.event_counts[entry.path]
        if entry.kind == Kind.TOMBSTONE:
            del self._tombstones[entry.path][entry_id]
            if not self._tombstones[entry.path]:
                del self._tombstones[entry.path]
            return True
        if self.expiries.pop(entry_id, None) is not None or self.empty_markers.pop(entry_id, None) is not None:
            return True
        branch = self._branch(entry.path)
        slots = branch[-1].slots[entry.kind]
        del slots[entry.key][entry_id]
        if not slots[entry.key]:
            del slots[entry.key]
        elif entry.kind == Kind.LOG:
            self.duplicate_events -= 1
        if not slots:
            del branch[-1].slots[entry.kind]
        self._reindex(entry.path, branch)
        return True

    def swap(self, old: Entry, new: Entry) -> None:
        """Replace a register by one with the same path and key, which leaves the tree as it is."""
        slot = self.field(old.path).slots[old.kind][old.key]
        del slot[old.id]
        del self.entries[old.id]
        slot[new.id] = new
        self.entries[new.id] = new
        self.size += new.size() - old.size()
        self.stamp = max(self.stamp, new.stamp)

    def _branch(self, path: FieldPath) -> list[Field]:
        branch = [self.root]
        for name in path:
            children = branch[-1].children
            branch.append(children.get(name) or children.setdefault(name, Field()))
        return branch

    def _reindex(self, path: FieldPath, branch: list[Field]) -> None:
        """Prune empty fields and update `conflicts` along one path."""
        for depth in range(len(path), 0, -1):
            field = branch[depth]
            if field.has_conflict():
                self.conflicts.add(path[:depth])
            elif self.conflicts:
                self.conflicts.discard(path[:depth])
            if not field.slots and not field.children:
                del branch[depth - 1].children[path[depth - 1]]

    def _is_deleted(self, entry: Entry) -> bool:
        if not self._tombstones:
            return False
        for depth in range(len(entry.path) + 1):
            tombstones = self._tombstones.get(entry.path[:depth])
            if tombstones and any(self._is_superseded(entry, tombstone) for tombstone in tombstones.values()):
                return True
        return False

    @staticmethod
    def _is_superseded(entry: Entry, tombstone: Entry) -> bool:
        """A document's tombstone covers every older entry. A field's covers only cumulative ones, so concurrent adds win.

        One with a key covers every version of that event.
        """
        if entry.since >= tombstone.stamp:
            return False
        if not tombstone.path:
            return True
        if tombstone.key:
            return entry.key == tombstone.key and entry.path == tombstone.path
        return entry.path == tombstone.path if entry.kind == Kind.TOMBSTONE else entry.kind in CUMULATIVE
